package gateway

import (
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
)

// pipeConn is metered like a layerConn. It is also a listener that accepts only itself.
type pipeConn struct {
	net.Conn
	addr     layerAddr
	accepted bool
}

func (c *pipeConn) LocalAddr() net.Addr        { return &c.addr }
func (c *pipeConn) Addr() net.Addr             { return &c.addr }
func (c *pipeConn) Close() error               { return nil }
func (c *pipeConn) CloseWrite() error          { return nil }
func (c *pipeConn) Read(p []byte) (int, error) { return c.addr.meter.read(c.Conn, p) }

func (c *pipeConn) Write(p []byte) (int, error) {
	c.addr.meter.unanswered.Store(0)
	return len(p), nil
}

func (c *pipeConn) Accept() (net.Conn, error) {
	if c.accepted {
		return nil, net.ErrClosed
	}
	c.accepted = true
	return &webConn{halfCloser: c, addr: &c.addr}, nil
}

func TestMeterCountsWhatNetHTTPHolds(t *testing.T) {
	const post = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 48000\r\n"
	filler := strings.Repeat("a", 48000)
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == SocketPath {
			_, input, _ := http.NewResponseController(w).Hijack()
			go func() {
				<-r.Context().Done()
				_, _ = io.Copy(io.Discard, input)
			}()
		}
	})
	for name, c := range map[string]struct {
		input       string
		least, most int // KiB
	}{
		"answered without the handler": {post + "Expect: x\r\n" + strings.Repeat("a:\r\n", 12000) + "\r\n", 1000, 1200},
		"long host":                    {"GET / HTTP/1.1\r\nHost: " + filler + "\r\n\r\n", 46, 48},
		"discarded body":               {post + "\r\n" + filler, 0, 1},
		"WebSocket message":            {"GET " + SocketPath + " HTTP/1.1\r\nHost: a\r\n\r\n" + filler, 40, 48},
	} {
		synctest.Test(t, func(t *testing.T) {
			client, server := net.Pipe()
			defer func() { _ = client.Close() }()
			m := newConnections(nil, slog.New(slog.DiscardHandler)).meter(fakeConn{from: "192.0.2.1", end: func() {}})
			web := &http.Server{
				Handler:   http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { serveMetered(handler, w, r) }),
				ConnState: meterState, ReadHeaderTimeout: headerTimeout,
			}
			conn := &pipeConn{Conn: server, addr: layerAddr{Addr: server.LocalAddr(), meter: m}}
			_ = web.Serve(conn) // it returns at once, and leaves the connection open
			_, _ = io.WriteString(client, c.input)
			synctest.Wait()
			if got := m.all.used >> 10; got < c.least || got > c.most {
				t.Errorf("%s: %d KiB are counted, want %d to %d", name, got, c.least, c.most)
			}
		})
	}
}

func TestUnhandledRequestsCountLikeTheLargestHeader(t *testing.T) {
	payload := strings.Repeat("a", 16<<10)
	headers, continuation := "\x00\x40\x00\x01\x00\x00\x00\x00\x01"+payload, "\x00\x40\x00\x09\x04\x00\x00\x00\x01"+payload
	client, server := net.Pipe()
	go func() {
		_, _ = io.WriteString(client, clientPreface+headers+continuation+headers)
		_ = client.Close()
	}()
	m := newConnections(nil, slog.New(slog.DiscardHandler)).meter(fakeConn{from: "192.0.2.1", end: func() {}})
	conn, _ := (&pipeConn{Conn: server, addr: layerAddr{meter: m}}).Accept()
	_, _ = io.Copy(io.Discard, conn)
	for _, requests := range []int64{2, 1, 0} {
		if got, want := m.unhandled.Load(), requests*headerGrowth*32<<10; got != want {
			t.Errorf("%d requests count as %d bytes, want %d", requests, got, want)
		}
		m.addUnhandled(-1, 0)
	}
}
