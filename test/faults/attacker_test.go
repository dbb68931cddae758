package faults

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/coder/websocket"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// maxOpenRequests limits the requests that all attackers together leave open. Each may have its own connection, and a
// process may have only so many files. At that number, those of 50 attackers are 30 s old, which is when the proxy ends a
// stalled response. An attacker that never reads cannot notice that.
const maxOpenRequests = 15_000

// shot is a request of an attacker.
type shot struct {
	method  string
	message proto.Message
	// padding is appended to the encoded message, and so replaces or extends a field. Shots share it.
	padding []byte
}

// shotCodec sends a shot without copying its padding, and discards responses that nobody asks for, which leaves the CPU to
// the platform.
type shotCodec struct{}

func (shotCodec) Name() string { return "proto" }

func (shotCodec) Unmarshal(data mem.BufferSlice, v any) error {
	if m, ok := v.(proto.Message); ok {
		return proto.Unmarshal(data.Materialize(), m)
	}
	return nil
}

func (shotCodec) Marshal(v any) (mem.BufferSlice, error) {
	s := v.(shot)
	body, err := proto.Marshal(s.message)
	return mem.BufferSlice{mem.SliceBuffer(body), mem.SliceBuffer(s.padding)}, err
}

// paddings returns an encoding for each field of a message that can be large, in which it has about paddingBytes.
func paddings(md protoreflect.MessageDescriptor, paddingBytes int) (all [][]byte) {
	field := func(n protowire.Number, value []byte) []byte {
		return protowire.AppendBytes(protowire.AppendTag(nil, n, protowire.BytesType), value)
	}
	for i := range md.Fields().Len() {
		fd := md.Fields().Get(i)
		switch text := fd.Kind() == protoreflect.StringKind; {
		case fd.IsMap():
			var entries []byte
			for key := 0; len(entries) < paddingBytes; key++ {
				entries = append(entries, field(fd.Number(), field(1, []byte(strconv.Itoa(key))))...)
			}
			all = append(all, entries)
			continue
		case text:
			for _, filler := range []string{" ", ",", "\x01"} { // one is skipped, one splits lists, and one grows when quoted
				all = append(all, field(fd.Number(), []byte(strings.Repeat(filler, paddingBytes))))
			}
		case fd.Message() != nil:
			for _, inner := range paddings(fd.Message(), paddingBytes) {
				all = append(all, field(fd.Number(), inner))
			}
		}
		if fd.IsList() { // an empty element takes two bytes on the wire, and many more in memory
			all = append(all, slices.Repeat(field(fd.Number(), nil), paddingBytes/2))
		}
	}
	return all
}

// attackResults counts the attackers' requests by their code.
type attackResults struct {
	mu       sync.Mutex
	count    map[string]int
	internal error // the last error with the code Internal
	// held counts the subscriptions that have begun with a result, and updates their later messages.
	held, updates int
}

func (r *attackResults) String() string {
	return fmt.Sprintf("%v, and %d updates of %d held subscriptions", r.count, r.updates, r.held)
}

func (r *attackResults) increment(counter *int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	*counter++
}

func (r *attackResults) add(method string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.count[status.Code(err).String()]++
	if status.Code(err) == codes.Internal {
		r.internal = fmt.Errorf("%s: %w", method, err)
	}
}

// attacker is a hostile end user. It ignores rejections and their delays.
type attacker struct {
	attack
	user string
	// bearer is empty if the attacker is anonymous.
	httpAddr, bearer string
	// from has an address that only this attacker uses.
	from    *net.Dialer
	conn    *grpc.ClientConn
	shots   []shot
	results *attackResults
}

// sender sends a request. Whatever it leaves open ends with ctx.
type sender func(ctx context.Context, a *attacker, s shot) error

func (b *besieged) newAttacker(user string, index int, plan attack, results *attackResults) (*attacker, error) {
	token, err := b.tokens.Token(auth.Principal{Name: user})
	if err != nil {
		return nil, err
	}
	a := &attacker{attack: plan, user: user, httpAddr: b.at.HTTP, results: results}
	if !plan.anonymous {
		a.bearer = "Bearer " + token
	}
	a.from = &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, b.rounds, byte(1+index))}}
	if plan.prepare != nil {
		a.shots, err = plan.prepare(user)
		if err != nil {
			return nil, err
		}
	}
	a.conn, err = grpc.NewClient(b.at.GRPC, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithStaticStreamWindowSize(64<<10),
		grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) { return a.from.DialContext(ctx, "tcp", addr) }),
		grpc.WithDefaultCallOptions(grpc.ForceCodecV2(shotCodec{}), grpc.MaxCallRecvMsgSize(1<<30)))
	return a, err
}

// run attacks until ctx ends, and calls opened once it holds its subscriptions. A single attacker sends as much as the
// limits on requests allow. Several send a tenth of that each, because they share the machine with their target.
func (a *attacker) run(ctx context.Context, index, attackers int, opened func()) {
	defer a.conn.Close()
	burst, interval := 200, 10*time.Millisecond
	if a.interval > 0 {
		burst, interval = 0, a.interval
	}
	if attackers > 1 {
		burst, interval = burst/10, interval*10
	}
	if a.bearer != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "authorization", a.bearer)
	}
	var sending sync.WaitGroup
	defer sending.Wait()
	if a.hold != nil {
		a.subscribeAll(ctx, attackers, &sending)
	}
	opened()
	order := source(uint64(index)).Perm(len(a.shots))
	recent := make([]context.CancelFunc, maxOpenRequests/attackers)
	for i := 0; ctx.Err() == nil && len(order) > 0; i++ {
		s := a.shots[order[i%len(order)]]
		if endOldest := recent[i%len(recent)]; endOldest != nil {
			endOldest()
		}
		request, end := context.WithCancel(ctx)
		recent[i%len(recent)] = end
		sending.Go(func() { a.results.add(s.method, a.send(request, a, s)) })
		if i >= burst {
			_ = supervise.Sleep(ctx, interval)
		}
	}
}

// subscribeAll opens the subscriptions that the attacker holds.
func (a *attacker) subscribeAll(ctx context.Context, attackers int, reading *sync.WaitGroup) {
	atOnce := 20
	switch {
	case a.inOrder:
		atOnce = 1
	case attackers > 1:
		atOnce /= 10
	}
	var opening errgroup.Group
	opening.SetLimit(atOnce)
	for _, s := range a.hold(a.user) {
		opening.Go(func() error {
			a.subscribe(ctx, s, reading)
			return nil
		})
	}
	_ = opening.Wait() // the results have the errors
}

// subscribe waits for the first event of a subscription, and reads the others in the background.
func (a *attacker) subscribe(ctx context.Context, s shot, reading *sync.WaitGroup) {
	var first any
	event := &edgev1.QueryEvent{}
	if s.method == edgev1.PushService_SubscribeQuery_FullMethodName { // only a query can go on after an error
		first = event
	}
	stream, err := a.start(ctx, s)
	if err == nil || errors.Is(err, io.EOF) { // the stream has the reason why it has ended
		err = stream.RecvMsg(first)
	}
	if err == nil {
		err = status.ErrorProto(event.GetError())
	}
	if err != nil {
		a.results.add(s.method, err)
		return
	}
	a.results.increment(&a.results.held)
	reading.Go(func() {
		for {
			if err := stream.RecvMsg(nil); err != nil {
				a.results.add(s.method, err)
				return
			}
			a.results.increment(&a.results.updates)
		}
	})
}

func (a *attacker) start(ctx context.Context, s shot) (grpc.ClientStream, error) {
	stream, err := a.conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, s.method)
	if err != nil {
		return nil, err
	}
	return stream, stream.SendMsg(s)
}

// readingAll makes a plain gRPC call, and reads all its responses.
func readingAll(ctx context.Context, a *attacker, s shot) error {
	stream, err := a.start(ctx, s)
	for err == nil {
		err = stream.RecvMsg(nil)
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// asynchronously is like readingAll, but does not wait for the transaction.
func asynchronously(ctx context.Context, a *attacker, s shot) error {
	return readingAll(metadata.AppendToOutgoingContext(ctx, "prefer", "respond-async"), a, s)
}

// leavingEarly gives up while the work is under way, which frees its reservation.
func leavingEarly(ctx context.Context, a *attacker, s shot) error {
	ctx, cancel := context.WithTimeout(ctx, time.Millisecond+rand.N(100*time.Millisecond))
	defer cancel()
	err := readingAll(ctx, a, s)
	// At the deadline, gRPC's server resets the stream. If the response has begun, nginx passes that on as an internal
	// error, which can arrive before the client's own timer fires.
	if deadline, _ := ctx.Deadline(); time.Now().After(deadline) && strings.Contains(status.Convert(err).Message(), "RST_STREAM") {
		return status.Error(codes.DeadlineExceeded, err.Error())
	}
	return err
}

// unreadGRPC makes a plain gRPC call, and reads only its headers.
func unreadGRPC(ctx context.Context, a *attacker, s shot) error {
	stream, err := a.start(ctx, s)
	if err != nil {
		return err
	}
	if header, _ := stream.Header(); header == nil { // the call has failed
		return stream.RecvMsg(nil)
	}
	return nil
}

// unreadFrame sends a frame with ten calls on a new call stream or WebSocket, and never reads.
func unreadFrame(ctx context.Context, a *attacker, s shot) error {
	body, _ := proto.Marshal(s.message)
	calls := &edgev1.ClientFrame{}
	for i := range 10 {
		calls.Requests = append(calls.Requests, &edgev1.Envelope{
			RequestId: strconv.Itoa(i), Method: s.method, Body: body, Headers: map[string]string{"authorization": a.bearer},
		})
	}
	if rand.N(2) == 0 {
		return unreadGRPC(ctx, a, shot{method: edgev1.CallService_Stream_FullMethodName, message: calls})
	}
	ws, _, err := websocket.Dial(ctx, "ws://"+a.httpAddr+edge.SocketPath, &websocket.DialOptions{ //nolint:bodyclose // Dial closes it
		Subprotocols: []string{frame.SubprotocolProto}, HTTPHeader: http.Header{"Authorization": {a.bearer}},
		HTTPClient: &http.Client{Transport: &http.Transport{DialContext: a.from.DialContext, DisableKeepAlives: true}},
	})
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { ws.CloseNow() })
	data, _ := proto.Marshal(calls)
	return ws.Write(ctx, websocket.MessageBinary, data)
}

// unreadJSON makes a Connect call on a new connection, and never reads.
func unreadJSON(ctx context.Context, a *attacker, s shot) error {
	body, _ := protojson.Marshal(s.message)
	return a.post(ctx, s.method, body, len(body))
}

// unfinishedUpload sends only the first byte of an HTTP request's body. A large one would only fill the proxy's disk.
func unfinishedUpload(ctx context.Context, a *attacker, s shot) error {
	return a.post(ctx, s.method, []byte("{"), 100)
}

// endlessHeader has 8,000 lines, which take 1 MiB once they are parsed.
var endlessHeader = sync.OnceValue(func() []byte {
	text := []byte("GET / HTTP/1.1\r\n")
	for i := range 8000 {
		text = fmt.Appendf(text, "%x:\r\n", i)
	}
	return text
})

// unfinishedHeaders sends a header without its end on a new connection. It needs no credentials, and comes from
// the address of the bystander, who must not be locked out for that.
func unfinishedHeaders(ctx context.Context, a *attacker, _ shot) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", a.httpAddr)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if _, err = conn.Write(endlessHeader()); err == nil {
		_, err = io.Copy(io.Discard, conn)
	}
	return err
}

func (a *attacker) post(ctx context.Context, path string, body []byte, length int) error {
	conn, err := a.from.DialContext(ctx, "tcp", a.httpAddr)
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { conn.Close() })
	fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: localhost\r\nAuthorization: %s\r\n", path, a.bearer)
	fmt.Fprintf(conn, "Content-Type: application/json\r\nContent-Length: %d\r\n\r\n", length)
	_, err = conn.Write(body)
	return err
}
