package gateway_test

import (
	"bufio"
	"context"
	"encoding/binary"
	"io"
	"net"
	"net/http"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/grpc/codes"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

func big(context.Context, *rpgv1.ReadPlayerRequest) (*rpgv1.Player, error) {
	return &rpgv1.Player{Username: strings.Repeat("y", 1<<20)}, nil
}

// A client that does not read is disconnected with a close code when its outbox overflows. Other
// clients are not affected.
func TestSlowReader(t *testing.T) {
	var started atomic.Int64
	f := &fake{read: func(ctx context.Context, in *rpgv1.ReadPlayerRequest) (*rpgv1.Player, error) {
		if in.GetId() == "big" {
			started.Add(1)
			return big(ctx, in)
		}
		return &rpgv1.Player{Id: in.GetId()}, nil
	}}
	s := start(t, edge.Config{WebSocket: edge.WebSocketConfig{OutboxBytes: 4 << 20}}, f)
	slow, quick := s.socket(frame.Proto), s.socket(frame.Proto)
	all := &edgev1.ClientFrame{} // one frame, because the edge stops reading while responses are unread
	for i := range 60 {          // far more than all the buffers hold
		all.Requests = append(all.Requests, read(t, slow.codec, strconv.Itoa(i), "big").GetRequests()...)
	}
	slow.send(all)
	for i := range 60 {
		quick.send(read(t, quick.codec, strconv.Itoa(i), "p"))
		if a := quick.answer(); a.GetError() != nil || a.GetRequestId() != strconv.Itoa(i) {
			t.Fatalf("the other client: %v", a)
		}
	}
	testkit.Until(t, "all calls have ended", func() bool { return started.Load() == 60 && s.Status().InFlight == 0 })
	if code := slow.closed(); code != websocket.StatusTryAgainLater {
		t.Errorf("code %v", code)
	}
	quick.send(read(t, quick.codec, "last", "p"))
	if a := quick.answer(); a.GetError() != nil {
		t.Errorf("the other client: %v", a)
	}
}

// A client that stops reading is disconnected after the write timeout, and its resources are
// released.
func TestStalledReaderIsDisconnected(t *testing.T) {
	s := start(t, edge.Config{
		MaxInFlight: 1, WebSocket: edge.WebSocketConfig{WriteTimeout: 100 * time.Millisecond, OutboxBytes: 1 << 30},
	}, &fake{read: big})
	ws := s.socket(frame.Proto)
	testkit.Until(t, "the connection ends", func() bool {
		data, err := ws.codec.Marshal(read(t, ws.codec, strconv.Itoa(int(time.Now().UnixNano())), "big"))
		return err != nil || ws.Write(t.Context(), ws.kind(), data) != nil
	})
	testkit.Until(t, "the permit comes back", func() bool {
		return s.do(http.MethodPost, "/v1/players", "{}").Code == http.StatusOK
	})
}

// A message over the size limit is rejected with a close code; one within it is accepted.
func TestSocketSizeLimit(t *testing.T) {
	s := start(t, edge.Config{MaxRequestBytes: 4096}, &fake{})
	for _, c := range []struct {
		size int
		ok   bool
	}{{4095, true}, {4096, true}, {4097, false}, {100_000, false}} {
		ws := s.socket(frame.JSON)
		data := []byte(`{"requests":[{"request_id":"1","method":"rpg.v1.RpgService/ReadPlayer","body":{"id":"`)
		data = append(data, strings.Repeat("x", c.size-len(data)-5)...)
		data = append(data, `"}}]}`...)
		if c.size > 10_000 {
			// The server need not read the whole message, so the connection may break during the
			// write and lose the close code.
			_ = ws.Write(t.Context(), ws.kind(), data)
			_, err := ws.try()
			if code := websocket.CloseStatus(err); err == nil || code >= 0 && code != websocket.StatusMessageTooBig {
				t.Errorf("%d bytes: %v", c.size, err)
			}
			continue
		}
		ws.sendRaw(data)
		if !c.ok {
			if code := ws.closed(); code != websocket.StatusMessageTooBig {
				t.Errorf("%d bytes: code %v", c.size, code)
			}
			continue
		}
		if a := ws.answer(); a.GetError() != nil {
			t.Errorf("%d bytes: %v", c.size, a)
		}
	}
}

// The server does not allocate memory for the length that a frame header claims.
func TestOversizedFrameHeaderAllocatesNothing(t *testing.T) {
	s := start(t, edge.Config{MaxRequestBytes: 64 << 10}, &fake{})
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	for range 20 {
		c := open(t, s.HTTPAddr())
		if _, err := io.WriteString(c,
			"GET "+edge.SocketPath+" HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
				"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Protocol: "+
				frame.SubprotocolProto+"\r\n\r\n"); err != nil {
			t.Fatal(err)
		}
		in := bufio.NewReader(c)
		res, err := http.ReadResponse(in, nil)
		if err != nil || res.StatusCode != http.StatusSwitchingProtocols {
			t.Fatalf("%v %v", res, err)
		}
		_ = res.Body.Close()
		// A binary message of 1 TiB, masked with zeros.
		header := append([]byte{0x82, 0xff}, binary.BigEndian.AppendUint64(nil, 1<<40)...)
		header = append(header, 0, 0, 0, 0)
		if _, err := c.Write(append(header, make([]byte, 65<<10)...)); err != nil {
			t.Fatal(err)
		}
		if code := closeCode(t, in); code != websocket.StatusMessageTooBig {
			t.Errorf("code %v", code)
		}
		_ = c.(*net.TCPConn).SetLinger(0)
		_ = c.Close()
	}
	runtime.ReadMemStats(&after)
	if grown := after.TotalAlloc - before.TotalAlloc; grown > 20<<20 {
		t.Errorf("%d bytes were allocated for 20 frames", grown)
	}
}

// closeCode reads a close frame off the wire.
func closeCode(t *testing.T, in *bufio.Reader) websocket.StatusCode {
	t.Helper()
	head := make([]byte, 4)
	if _, err := io.ReadFull(in, head); err != nil {
		t.Fatal(err)
	}
	if head[0] != 0x88 {
		t.Fatalf("not a close frame: %x", head)
	}
	return websocket.StatusCode(binary.BigEndian.Uint16(head[2:]))
}

// A request over the in-flight limit is rejected in a response frame.
func TestSocketInFlight(t *testing.T) {
	b := newBlocker()
	s := start(t, edge.Config{MaxInFlight: 2}, &fake{read: b.read})
	ws := s.socket(frame.JSON)
	for i := range 3 {
		ws.send(read(t, ws.codec, strconv.Itoa(i), "p"))
	}
	if a := ws.answer(); a.GetRequestId() != "2" || codes.Code(a.GetError().GetCode()) != codes.ResourceExhausted {
		t.Errorf("%v", a)
	}
	close(b.release)
	for range 2 {
		if a := ws.answer(); a.GetError() != nil {
			t.Errorf("%v", a)
		}
	}
}
