package platform

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"testing"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/push"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

func pushClient(t *testing.T, n *node.Node) edgev1.PushServiceClient {
	t.Helper()
	conn, err := grpc.NewClient(n.GRPCAddr(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return edgev1.NewPushServiceClient(conn)
}

// nextEvent returns the next event of a stream that is not a heartbeat.
func nextEvent[E interface{ GetKind() K }, K fmt.Stringer](recv func() (E, error)) (E, error) {
	for {
		e, err := recv()
		if err != nil || e.GetKind().String() != "HEARTBEAT" {
			return e, err
		}
	}
}

// watch returns the events up to and including the outcome.
func watch(t *testing.T, n *node.Node, in *edgev1.WatchRequest) ([]*edgev1.TransactionEvent, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	stream, err := pushClient(t, n).Watch(ctx, in)
	if err != nil {
		t.Fatal(err)
	}
	var out []*edgev1.TransactionEvent
	for {
		e, err := nextEvent(stream.Recv)
		if errors.Is(err, io.EOF) {
			return out, nil
		}
		if err != nil {
			return out, err
		}
		if len(out) > 0 && e.GetPosition() <= out[len(out)-1].GetPosition() {
			t.Errorf("position %d after %d", e.GetPosition(), out[len(out)-1].GetPosition())
		}
		out = append(out, e)
	}
}

func kinds(events []*edgev1.TransactionEvent) (out []edgev1.TransactionEvent_Kind) {
	for _, e := range events {
		out = append(out, e.GetKind())
	}
	return out
}

func reasonOf(err error) string {
	for _, d := range status.Convert(err).Details() {
		if info, ok := d.(*errdetails.ErrorInfo); ok {
			return info.GetReason()
		}
	}
	return ""
}

func (w *world) characters(t *testing.T, c rpgv1.RpgServiceClient, gold int64, ids ...string) {
	t.Helper()
	if _, err := c.CreatePlayer(t.Context(), &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "p", Username: "anna"}}); err != nil {
		t.Fatal(err)
	}
	for _, id := range ids {
		if _, err := c.CreateCharacter(t.Context(), &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{
			Id: id, PlayerId: "p", Fullname: id, Currency: &rpgv1.Currency{Gold: gold},
		}}); err != nil {
			t.Fatal(err)
		}
	}
}

func tradeOf(gold int64) *rpgv1.TradeRequest {
	return &rpgv1.TradeRequest{
		Lhs: &rpgv1.TradeSide{CharacterId: "c1", Currency: &rpgv1.Currency{Gold: gold}}, Rhs: &rpgv1.TradeSide{CharacterId: "c2"},
	}
}

// Every edge returns the same events for a finished transaction, whether the watch starts at the
// beginning or resumes after any event.
func TestWatchReplaysFinishedTransaction(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	n, stop := w.start(t, node.AllRoles())
	defer stop()
	other, stopOther := w.start(t, node.Roles{Edge: true})
	defer stopOther()
	c := client(t, n)
	w.characters(t, c, 100, "c1", "c2")
	var header metadata.MD
	if _, err := c.Trade(t.Context(), tradeOf(30), grpc.Header(&header)); err != nil {
		t.Fatal(err)
	}
	id := header.Get("rkcy-txn-id")[0]
	done := edgev1.TransactionEvent_STEP_DONE
	want := []edgev1.TransactionEvent_Kind{edgev1.TransactionEvent_ACCEPTED, done, done, done, done, edgev1.TransactionEvent_COMMITTED}
	var all []*edgev1.TransactionEvent
	for _, at := range []*node.Node{n, n, other} {
		var err error
		if all, err = watch(t, at, &edgev1.WatchRequest{TxnId: id, Results: true}); err != nil || !slices.Equal(kinds(all), want) {
			t.Fatalf("%v %v", all, err)
		}
	}
	if s := all[1].GetSteps()[0]; all[0].GetFunction() != "rpg.v1.RpgService.Trade" || s.GetConcern() != "character" || s.GetCommand() != "DebitFunds" || s.GetKey() != "c1" {
		t.Errorf("the first events are %v", all[:2])
	}
	last := all[len(all)-1]
	got := &rpgv1.Character{}
	if len(last.GetSteps()) != 4 || last.GetSteps()[3].GetResult().UnmarshalTo(got) != nil || got.GetCurrency().GetGold() != 130 || !last.GetResponse().MessageIs(&rpgv1.TradeResponse{}) {
		t.Errorf("committed %v", last)
	}
	for i, e := range all {
		rest, err := watch(t, other, &edgev1.WatchRequest{TxnId: id, After: e.GetPosition()})
		if err != nil || !slices.Equal(kinds(rest), want[i+1:]) {
			t.Errorf("after event %d: %v %v", i, rest, err)
		}
	}
	_, err := c.Trade(t.Context(), tradeOf(1000))
	refused := ""
	for _, d := range status.Convert(err).Details() {
		if info, ok := d.(*errdetails.ErrorInfo); ok {
			refused = info.GetMetadata()[errdetail.TxnID]
		}
	}
	events, err := watch(t, n, &edgev1.WatchRequest{TxnId: refused})
	if err != nil || len(events) < 2 || events[len(events)-1].GetKind() != edgev1.TransactionEvent_ABORTED ||
		events[len(events)-1].GetError().GetCode() != errcode.FailedPrecondition {
		t.Errorf("refused: %v %v", events, err)
	}
}

func TestWatchRejectsInvalidRequests(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	n, stop := w.start(t, node.AllRoles())
	defer stop()
	old := txn.NewID()
	old[1]-- // move the ID's timestamp many days into the past
	future := txn.NewID()
	future[1]++
	for id, want := range map[string]struct {
		code   codes.Code
		reason string
	}{
		"":                                     {codes.InvalidArgument, "INVALID_ARGUMENT"},
		"x":                                    {codes.InvalidArgument, "INVALID_ARGUMENT"},
		"8d3a4e0c-0f6c-4a53-9e4c-0f9e7d1a2b3c": {codes.InvalidArgument, "INVALID_ARGUMENT"},
		future.String():                        {codes.InvalidArgument, "INVALID_ARGUMENT"},
		txn.NewID().String():                   {codes.NotFound, push.ReasonUnknown},
		old.String():                           {codes.NotFound, push.ReasonExpired},
	} {
		if events, err := watch(t, n, &edgev1.WatchRequest{TxnId: id}); status.Code(err) != want.code || reasonOf(err) != want.reason || len(events) > 0 {
			t.Errorf("%q: %v %v", id, events, err)
		}
	}
}

// A watch of a running transaction receives its outcome. If the edge stops, the watch ends with a
// retryable code and can resume at another edge.
func TestWatchFollowsRunningTransaction(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	n, stop := w.start(t, node.Roles{Edge: true})
	defer stop()
	other, stopOther := w.start(t, node.Roles{Edge: true})
	ws := openSocket(t, n)
	ws.send(t, &edgev1.Envelope{RequestId: "1", Method: rpgv1.RpgService_CreatePlayer_FullMethodName, Accepted: true},
		&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "p", Username: "anna"}})
	in := &edgev1.WatchRequest{TxnId: ws.receive(t).GetAccepted().GetTxnId()}
	stream, err := pushClient(t, other).Watch(t.Context(), in)
	if err != nil {
		t.Fatal(err)
	}
	first, err := nextEvent(stream.Recv)
	if err != nil || first.GetKind() != edgev1.TransactionEvent_ACCEPTED {
		t.Fatalf("%v %v", first, err)
	}
	stopOther()
	if _, err := nextEvent(stream.Recv); status.Code(err) != codes.Unavailable || reasonOf(err) != errreason.Reconnect {
		t.Fatalf("the edge stops: %v", err)
	}
	// Resume the watch at the other edge. No processor is running yet, so the transaction is still
	// pending.
	in.After = first.GetPosition()
	rest, err := pushClient(t, n).Watch(t.Context(), in)
	if err != nil {
		t.Fatal(err)
	}
	_, stopProcessor := w.start(t, node.Roles{Processor: true})
	defer stopProcessor()
	var events []*edgev1.TransactionEvent
	for {
		e, err := nextEvent(rest.Recv)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		events = append(events, e)
	}
	if len(events) == 0 || events[len(events)-1].GetKind() != edgev1.TransactionEvent_COMMITTED {
		t.Errorf("%v", events)
	}
	if a := ws.receive(t).GetResponse(); a.GetError() != nil || a.GetHeaders()["rkcy-txn-id"] != in.GetTxnId() {
		t.Errorf("answered %v", a)
	}
}

// wsClient is the client side of a WebSocket.
type wsClient struct{ *websocket.Conn }

func openSocket(t *testing.T, n *node.Node) wsClient {
	t.Helper()
	ws, _, err := websocket.Dial(t.Context(), "ws://"+n.HTTPAddr()+edge.SocketPath, &websocket.DialOptions{Subprotocols: []string{frame.SubprotocolProto}}) //nolint:bodyclose // websocket.Dial closes the response body
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = ws.CloseNow() })
	return wsClient{ws}
}

func (ws wsClient) send(t *testing.T, e *edgev1.Envelope, m proto.Message) {
	t.Helper()
	var err error
	if e.Body, err = proto.Marshal(m); err != nil {
		t.Fatal(err)
	}
	raw, err := frame.Proto.Marshal(&edgev1.ClientFrame{Kind: &edgev1.ClientFrame_Request{Request: e}})
	if err == nil {
		err = ws.Write(t.Context(), websocket.MessageBinary, raw)
	}
	if err != nil {
		t.Fatal(err)
	}
}

func (ws wsClient) receive(t *testing.T) *edgev1.ServerFrame {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, raw, err := ws.Read(ctx)
	if err != nil {
		t.Fatal(err)
	}
	f, err := frame.Proto.Server(raw)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// Every edge delivers every change of an instance, including changes made through other edges. A
// client that reconnects gets a GAP event with the number of changes that it missed, followed by
// the latest version.
func TestSubscriptionMissesNoChangeAfterReconnect(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	n, stop := w.start(t, node.AllRoles())
	defer stop()
	other, stopOther := w.start(t, node.Roles{Edge: true})
	defer stopOther()
	c := client(t, n)
	w.characters(t, c, 100, "c1", "c2")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	subscribe := func(at *node.Node, after string) func() (*edgev1.InstanceEvent, int64) {
		stream, err := pushClient(t, at).Subscribe(ctx, &edgev1.SubscribeRequest{Concern: "character", Key: "c1", After: after})
		if err != nil {
			t.Fatal(err)
		}
		return func() (*edgev1.InstanceEvent, int64) {
			t.Helper()
			e, err := nextEvent(stream.Recv)
			if err != nil {
				t.Fatal(err)
			}
			got := &rpgv1.Character{}
			if e.GetInstance() != nil {
				if err := e.GetInstance().UnmarshalTo(got); err != nil {
					t.Fatal(err)
				}
			}
			return e, got.GetCurrency().GetGold()
		}
	}
	from := map[string]func() (*edgev1.InstanceEvent, int64){"n": subscribe(n, ""), "other": subscribe(other, "")}
	for name, next := range from {
		if e, gold := next(); e.GetKind() != edgev1.InstanceEvent_CURRENT || gold != 100 || e.GetVersion() != 1 {
			t.Errorf("%s: %v", name, e)
		}
	}
	position := ""
	for i := range 3 {
		if _, err := c.Trade(ctx, tradeOf(10)); err != nil {
			t.Fatal(err)
		}
		for name, next := range from {
			e, gold := next()
			if e.GetKind() != edgev1.InstanceEvent_CHANGED || gold != int64(90-10*i) || e.GetVersion() != uint64(i+2) { //nolint:gosec // the value is too small to overflow
				t.Errorf("%s: %v %d", name, e, gold)
			}
			if i == 0 {
				position = e.GetPosition()
			}
		}
	}
	next := subscribe(other, position)
	if e, _ := next(); e.GetKind() != edgev1.InstanceEvent_GAP || e.GetMissed() != 1 {
		t.Errorf("%v", e)
	}
	if e, gold := next(); e.GetVersion() != 4 || gold != 70 {
		t.Errorf("%v", e)
	}
}
