package edge

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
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

// A wait for an unknown transaction reports that state, unless the ID is so old that the outcome may have expired.
func TestWaitForUnknownTransaction(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	n, stop := w.Start(t, node.Roles{Edge: true})
	defer stop()
	wait := func(id txn.ID) (*adminv1.TransactionStatus, error) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		return transactionClient(t, n).WaitTransaction(ctx, &adminv1.WaitTransactionRequest{Id: id.String()})
	}
	if s, err := wait(txn.NewID()); err != nil || s.GetState() != adminv1.TransactionStatus_STATE_UNKNOWN {
		t.Errorf("a new ID: %v, %v", s, err)
	}
	old := txn.NewID()
	old[1]-- // move the ID's timestamp many days into the past
	if s, err := wait(old); status.Code(err) != codes.NotFound {
		t.Errorf("an old ID: %v, %v", s, err)
	}
}

func transactionClient(t *testing.T, n *node.Node) adminv1.TransactionServiceClient {
	t.Helper()
	conn, err := grpc.NewClient(n.GRPCAddr(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return adminv1.NewTransactionServiceClient(conn)
}

// More clients than can read the log at once wait at one edge for a transaction that another edge has accepted.
func TestManyClientsWaitForRunningTransaction(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	n, stop := w.Start(t, node.Roles{Edge: true})
	defer stop()
	other, stopOther := w.Start(t, node.Roles{Edge: true})
	defer stopOther()
	ws := openSocket(t, n)
	ws.send(t, &edgev1.Envelope{RequestId: "1", Method: rpgv1.RpgService_CreatePlayer_FullMethodName, Accepted: true},
		&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "p", Username: "anna"}})
	id, transactions := ws.receive(t).GetAccepted()[0].GetTxnId(), transactionClient(t, other)
	var waiters sync.WaitGroup
	for range 40 {
		waiters.Go(func() {
			s, err := transactions.WaitTransaction(t.Context(), &adminv1.WaitTransactionRequest{Id: id})
			if err != nil || s.GetState() != adminv1.TransactionStatus_STATE_COMMITTED {
				t.Errorf("%v, %v", s, err)
			}
		})
	}
	// No processor is running yet. The waiters must not keep a lookup from reading the log.
	s, err := transactions.GetTransaction(t.Context(), &adminv1.GetTransactionRequest{Id: id})
	if err != nil || s.GetState() != adminv1.TransactionStatus_STATE_UNKNOWN {
		t.Errorf("%v, %v", s, err)
	}
	_, stopProcessor := w.Start(t, node.Roles{Processor: true})
	defer stopProcessor()
	waiters.Wait()
	if a := ws.receive(t).GetResponses()[0]; a.GetError() != nil || a.GetHeaders()["rkcy-txn-id"] != id {
		t.Errorf("answered %v", a)
	}
}

// wsClient is the client side of a WebSocket.
type wsClient struct{ *websocket.Conn }

func openSocket(t *testing.T, n *node.Node) wsClient {
	t.Helper()
	//nolint:bodyclose // websocket.Dial closes the response body
	ws, _, err := websocket.Dial(t.Context(), "ws://"+n.HTTPAddr()+edge.SocketPath,
		&websocket.DialOptions{Subprotocols: []string{frame.SubprotocolProto}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = ws.CloseNow() })
	return wsClient{ws}
}

func (ws wsClient) send(t *testing.T, e *edgev1.Envelope, m proto.Message) {
	t.Helper()
	var err error
	e.Body, err = proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	raw, err := frame.Proto.Marshal(&edgev1.ClientFrame{Requests: []*edgev1.Envelope{e}})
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

// Every edge delivers the changes of an instance, including those made through other edges. A client that reconnects gets the
// latest version.
func TestSubscriptionMissesNoChangeAfterReconnect(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	n, stop := w.Start(t, node.AllRoles())
	defer stop()
	other, stopOther := w.Start(t, node.Roles{Edge: true})
	defer stopOther()
	c := rpgtest.Client(t, n)
	rpgtest.CreateCharacters(t, c, 100, "c1", "c2")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	subscribe := func(at *node.Node) func() (*edgev1.InstanceEvent, int64) {
		stream, err := pushClient(t, at).Subscribe(ctx, &edgev1.SubscribeRequest{Concern: "character", Key: "c1"})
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
	from := map[string]func() (*edgev1.InstanceEvent, int64){"n": subscribe(n), "other": subscribe(other)}
	for name, next := range from {
		if e, gold := next(); e.GetKind() != edgev1.InstanceEvent_CURRENT || gold != 100 || e.GetVersion() != 1 {
			t.Errorf("%s: %v", name, e)
		}
	}
	for i := range 3 {
		if _, err := c.Trade(ctx, rpgtest.Payment(10)); err != nil {
			t.Fatal(err)
		}
		for name, next := range from {
			e, gold := next()
			if e.GetKind() != edgev1.InstanceEvent_CHANGED || gold != int64(90-10*i) || e.GetVersion() != uint64(i+2) {
				t.Errorf("%s: %v %d", name, e, gold)
			}
		}
	}
	if e, gold := subscribe(other)(); e.GetVersion() != 4 || gold != 70 {
		t.Errorf("%v", e)
	}
}
