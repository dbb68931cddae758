package gateway

import (
	"context"
	"log/slog"
	"math"
	"net"
	"net/http"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/tap"

	"github.com/rocketcycle/rocketcycle/internal/base/heap"
	"github.com/rocketcycle/rocketcycle/internal/base/semaphore"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
)

const (
	// openBytes estimates the goroutine and the buffers of a connection, or of a request.
	openBytes = 16 << 10
	// minConnections is the number of idle connections for which an address always has room.
	minConnections = 32
	// headerGrowth is the memory per byte of a header that consists of the shortest possible lines.
	headerGrowth = 24
	// inputStep is the unit in which input is counted, so that most reads take no lock.
	inputStep = 512
	// refusalTime is the time for which an address gets no new connection after it has exceeded its share. Otherwise each
	// closed one would make room to parse the next, and other clients would wait behind them in the listener's queue.
	refusalTime = 10 * time.Second
)

// connections keeps one address from using up the memory, the files or the CPU before its callers are known. It
// counts each cost as it arises, because a flood would starve a goroutine that watched for a shortage. See
// docs/design/edge.md#connections.
type connections struct {
	proxies proxies
	logger  *slog.Logger
	// limit is the memory for all addresses, and price is what an idle connection takes of it.
	limit, price int
	live         func() int // the memory that the whole process uses
	warn         rate.Sometimes
	shed         atomic.Uint64 // connections that were refused or closed
	turns        semaphore.Keyed[account]

	mu      sync.Mutex
	by      map[account]int
	refused map[account]bool
	used    int // the sum of by
}

func newConnections(p proxies, logger *slog.Logger) *connections {
	files := syscall.Rlimit{Cur: math.MaxInt32}
	_ = syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files) // an unknown limit is not enforced
	limit := min(heap.Capacity(), 1<<40) / 4 * 3
	// If files are scarcer than memory, the price rises, so that a quarter of them remain for Kafka and PostgreSQL.
	price := max(openBytes, limit/(files.Cur/4*3))
	return &connections{
		proxies: p, logger: logger, by: map[account]int{}, refused: map[account]bool{}, turns: semaphore.Keyed[account]{Permits: 1},
		limit: int(limit), price: int(price), //nolint:gosec // both are below 1<<40
		live: new(heap.Gauge).Live, warn: rate.Sometimes{Interval: 10 * time.Second},
	}
}

// share returns what one address may hold: twice as much as is still free. mu must be held.
func (c *connections) share() int {
	// The estimates miss what HTTP/2 buffers, so the real memory counts too. Something else may have filled it, which
	// must not lock out an office.
	reallyFree := max(c.limit-c.live(), c.limit/64)
	return max(2*min(c.limit-c.used, reallyFree), minConnections*c.price)
}

// refuse turns away the new connections of an address for refusalTime. mu must be held.
func (c *connections) refuse(address account) {
	if c.refused[address] {
		return
	}
	c.refused[address] = true
	time.AfterFunc(refusalTime, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.refused, address)
	})
}

// meter counts what a connection holds. It is nil if the connection is exempt.
type meter struct {
	all     *connections
	address account
	conn    net.Conn
	closed  atomic.Bool
	// unanswered is the number of bytes that were read since the last write, or the start of the last request.
	unanswered atomic.Int64
	// unparsed is the decrypted HTTP/1 input that has not reached the handler. A write does not reset it, because a client
	// can provoke one while its header is still held: with an unknown Expect header, or by updating its TLS keys.
	unparsed  atomic.Int64
	input     atomic.Int64 // what is counted for unanswered and unparsed
	header    atomic.Int64 // what is counted for the header of the last HTTP/1 request
	requests  atomic.Int64 // in progress
	unhandled atomic.Int64 // what is counted for streams

	mu      sync.Mutex
	streams int64 // HTTP/2 requests that have not reached the handler
	largest int64 // the size of the largest HTTP/2 header so far, as it was sent
}

// meter returns the meter of a new connection, which has counted nothing yet.
func (c *connections) meter(conn net.Conn) *meter {
	from, _ := addrOf(conn.RemoteAddr().String())
	local, _ := addrOf(conn.LocalAddr().String())
	if from == local || c.proxies.trust(from) { // a sidecar or a proxy carries the requests of all users
		return nil
	}
	return &meter{all: c, conn: conn, address: accountFor(auth.Principal{}, conn.RemoteAddr().String())}
}

// add counts n bytes, which may be negative. If they take the address above its share, add closes the connection and
// returns false. The caller must take them back in either case.
func (m *meter) add(n int) bool {
	if n == 0 {
		return true
	}
	c := m.all
	c.mu.Lock()
	c.used += n
	c.by[m.address] += n
	held := c.by[m.address]
	if held == 0 {
		delete(c.by, m.address)
	}
	// Large headers take the CPU too, so all connections that send them must go, and not only the last.
	flooding := n > maxHeaderBytes && c.refused[m.address]
	fits := n < 0 || (!flooding && held <= c.share())
	if !fits {
		c.refuse(m.address)
	}
	c.mu.Unlock()
	if !fits && m.conn.Close() == nil {
		c.shed.Add(1)
		c.warn.Do(func() {
			c.logger.Warn("closing connections of an address that exceeds its share of the memory or the open files; "+
				"if it is your load balancer, add it to edge.trusted_proxies", "address", m.address.name, "bytes", held)
		})
	}
	return fits
}

// open counts the connection until its lifetime ends, or closes it and returns false.
func (m *meter) open(lifetime context.Context) bool {
	if m == nil {
		return true
	}
	m.all.mu.Lock()
	refused := m.all.refused[m.address]
	m.all.mu.Unlock()
	if refused {
		m.all.shed.Add(1)
		_ = m.conn.Close()
		return false
	}
	fits := m.add(m.all.price)
	context.AfterFunc(lifetime, func() {
		m.closed.Store(true)
		m.add(-m.all.price)
		m.set(&m.input, 0)
		m.set(&m.header, 0)
		m.set(&m.unhandled, 0)
	})
	return fits
}

// set changes what is counted for one part of the meter.
func (m *meter) set(part *atomic.Int64, n int64) {
	m.add(int(n - part.Swap(n)))
	if m.closed.Load() { // nobody else would take it back
		m.add(int(-part.Swap(0)))
	}
}

// addUnhandled counts n more HTTP/2 requests, or fewer, as if each had the largest header that has been reported. One
// that never reaches the handler counts until its connection closes.
func (m *meter) addUnhandled(n, header int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.streams += n
	m.largest = min(max(m.largest, header), maxHeaderBytes)
	// A few bytes can repeat earlier lines up to the limit, and a list of trailers grows like the shortest lines.
	m.set(&m.unhandled, m.streams*max(maxHeaderBytes, headerGrowth*m.largest))
}

// read reads from the connection's socket. That the server asks for more shows that it may still hold the earlier input.
func (m *meter) read(socket net.Conn, p []byte) (int, error) {
	pending := max(m.unanswered.Load(), m.unparsed.Load())
	held := min(pending, maxHeaderBytes) / inputStep * inputStep
	if m.requests.Load() == 0 { // then it is not a body
		held *= headerGrowth
	}
	m.set(&m.input, held)
	n, err := socket.Read(p)
	m.unanswered.Add(int64(n))
	if n > 0 {
		m.awaitTurn()
	}
	return n, err
}

// awaitTurn lets the address parse one read for each round of Go's scheduler, which shares the CPU equally among
// goroutines, and would give a thousand connections a thousand shares. While the CPU has time to spare, nobody waits.
func (m *meter) awaitTurn() {
	release, _ := m.all.turns.Acquire(context.Background(), m.address) // fails only if the context ends
	defer release()
	runtime.Gosched()
}

// begin counts a request with a header of the given size, and reports whether it is admitted. end must follow anyway.
func (m *meter) begin(header int) bool {
	m.requests.Add(1)
	m.unanswered.Store(0)
	m.unparsed.Store(0)
	m.set(&m.input, 0)
	return m.add(openBytes + header)
}

func (m *meter) end(header int) {
	m.unanswered.Store(0)
	m.requests.Add(-1)
	m.add(-openBytes - header)
}

// meterOf returns the meter of the connection on which a request has arrived, or nil.
func meterOf(ctx context.Context) *meter {
	if addr, ok := localAddr(ctx).(*layerAddr); ok {
		return addr.meter
	}
	return nil
}

// serveMetered counts an HTTP request. A client can make net/http keep one after its handler has returned, by
// withholding the body or by not reading the response.
func serveMetered(next http.Handler, w http.ResponseWriter, r *http.Request) {
	m := meterOf(r.Context())
	if m == nil {
		next.ServeHTTP(w, r)
		return
	}
	size := len(r.Method) + len(r.Host) + len(r.RequestURI) + headerBytes(r.Header)
	for name := range r.Trailer {
		size += valueBytes + len(name)
	}
	// net/http passes the line "PRI * HTTP/2.0" on as a request even if no frame follows, so nothing was counted for it.
	if r.ProtoMajor == 2 && r.Method != "PRI" {
		m.addUnhandled(-1, 0)
	} else { // the header counts until the next one replaces it
		m.set(&m.header, int64(size))
		size = 0
	}
	defer m.end(size)
	if !m.begin(size) {
		panic(http.ErrAbortHandler)
	}
	next.ServeHTTP(w, r)
	if r.ProtoMajor > 1 { // wait for the client while the request still counts
		_ = http.NewResponseController(w).Flush()
	}
}

// callHeaderKey is the context key of a gRPC call's metadata.MD, of which gRPC itself hands out only copies.
type callHeaderKey struct{}

// admitCall counts a gRPC call. An interceptor would be too late, because thousands of calls can wait for their goroutines.
func admitCall(ctx context.Context, call *tap.Info) (context.Context, error) {
	ctx = context.WithValue(ctx, callHeaderKey{}, call.Header)
	m := meterOf(ctx)
	if m == nil {
		return ctx, nil
	}
	size := len(call.FullMethodName) + headerBytes(call.Header)
	if !m.begin(size) {
		m.end(size)
		return ctx, newStatus(codes.ResourceExhausted, errreason.Overloaded, nil, "the address has too many open calls").Err()
	}
	context.AfterFunc(ctx, func() { m.end(size) })
	return ctx, nil
}
