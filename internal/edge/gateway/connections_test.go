package gateway

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/tap"
)

type fakeConn struct {
	net.Conn
	from string
	end  context.CancelFunc
}

func (c fakeConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.ParseIP(c.from), Port: 1} }
func (c fakeConn) LocalAddr() net.Addr  { return &net.TCPAddr{IP: net.ParseIP("10.0.0.1"), Port: 2} }

func (c fakeConn) Close() error {
	c.end()
	return nil
}

func (fakeConn) Read(p []byte) (int, error) { return len(p), nil }

func TestAddressGetsShareOfMemory(t *testing.T) {
	const flood, office, proxy, sidecar = "192.0.2.1", "192.0.2.2", "10.1.0.1", "10.0.0.1"
	type use func(context.Context, *meter)
	idle := func(context.Context, *meter) {}
	buffer := make([]byte, maxHeaderBytes)
	send := func(_ context.Context, m *meter) {
		_, _ = m.read(m.conn, buffer)
		_, _ = m.read(m.conn, nil)
	}
	upload := func(ctx context.Context, m *meter) {
		_, _ = admitCall(ctx, &tap.Info{})
		send(ctx, m)
	}
	bomb := func(ctx context.Context, _ *meter) {
		for range 100 {
			_, _ = admitCall(ctx, &tap.Info{Header: map[string][]string{"a": make([]string, 1000)}})
		}
	}
	for name, c := range map[string]struct {
		from              string
		use               use
		live, tries, want int
	}{
		"idle":                 {flood, idle, 0, 13000, 12288},
		"unfinished headers":   {flood, send, 0, 200, 126},
		"large headers":        {flood, bomb, 0, 30, 17},
		"rejected by net/http": {flood, func(_ context.Context, m *meter) { m.addUnhandled(250, 30) }, 0, 80, 12},
		"uploads":              {flood, upload, 0, 1000, 1000},
		"full heap":            {flood, idle, 1 << 30, 1000, 576},
		"proxy":                {proxy, bomb, 0, 30, 30},
		"sidecar":              {sidecar, bomb, 0, 30, 30},
	} {
		synctest.Test(t, func(t *testing.T) {
			all := newConnections(proxies{netip.MustParsePrefix("10.1.0.0/16")}, slog.New(slog.DiscardHandler))
			all.limit, all.price = 288<<20, openBytes
			all.live = func() int { return c.live }
			ctx, closeAll := context.WithCancel(t.Context())
			connect := func(from string, n int, use use) (open int) {
				for range n {
					lifetime, end := context.WithCancel(ctx)
					m := all.meter(fakeConn{from: from, end: end})
					if m.open(lifetime) {
						use(context.WithValue(lifetime, http.LocalAddrContextKey, &layerAddr{meter: m}), m)
					}
					if lifetime.Err() == nil {
						open++
					}
					synctest.Wait()
				}
				return open
			}
			if got := connect(c.from, c.tries, c.use); got != c.want {
				t.Errorf("%s: %d connections are open, want %d", name, got, c.want)
			}
			if got := connect(office, 500, idle); got != 500 {
				t.Errorf("%s: another address got only %d connections", name, got)
			}
			closeAll()
			synctest.Wait()
			if all.used != 0 || len(all.by) != 0 {
				t.Errorf("%s: closed connections hold %d bytes: %v", name, all.used, all.by)
			}
			ctx = t.Context()
			if refused := connect(c.from, 1, idle) == 0; refused != (c.want < c.tries) {
				t.Errorf("%s: refused = %v directly afterwards", name, refused)
			}
			time.Sleep(2 * refusalTime)
			if connect(c.from, 1, idle) == 0 {
				t.Errorf("%s: the address stays locked out", name)
			}
		})
	}
}

func TestEndUserHasFewSharedStreams(t *testing.T) {
	c := newCallers(time.Now, nil)
	streams := &pool{max: 100, full: stopping(0)}
	for who, want := range map[string]int{"user:mallory": userStreams, "key:backend": 20} {
		opened := 0
		for range 20 {
			if _, st := c.hold(streams, account{name: who}); st == nil {
				opened++
			}
		}
		if opened != want {
			t.Errorf("%s has opened %d streams, want %d", who, opened, want)
		}
	}
}

func TestAddressesTakeTurnsToRead(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	all := newConnections(nil, slog.New(slog.DiscardHandler))
	var total, office atomic.Int64
	var readers sync.WaitGroup
	connect := func(from string, reads *atomic.Int64) {
		m := all.meter(fakeConn{from: from, end: func() {}})
		readers.Go(func() {
			for total.Add(1) < 10_000 {
				_, _ = m.read(m.conn, []byte{0})
				reads.Add(1)
				runtime.Gosched() // as if it waited for the network
			}
		})
	}
	connect("192.0.2.2", &office)
	for range 1000 {
		connect("192.0.2.1", new(atomic.Int64))
	}
	readers.Wait()
	if office.Load() < 1000 {
		t.Errorf("next to 1,000 connections of another address, one has made only %d of 10,000 reads", office.Load())
	}
}

func TestScannerCountsStreamsAcrossReads(t *testing.T) {
	const headers = "\x00\x00\x02\x01\x04\x00\x00\x00\x01ab"
	const data = "\x00\x00\x0b\x00\x00\x00\x00\x00\x01" + headers
	for input, want := range map[string]int64{clientPreface + headers + data + headers: 2, "POST / HTTP/1.1\r\n\r\n" + headers: 0} {
		for size := 1; size <= len(input); size++ {
			var s frameScanner
			var got int64
			for part := range slices.Chunk([]byte(input), size) {
				got += s.countStreams(part)
			}
			if got != want {
				t.Errorf("%q in reads of %d bytes opens %d streams, want %d", input, size, got, want)
			}
		}
	}
}
