package dispatch

import (
	"errors"
	"io"
	"net"
	"testing"
)

func TestListenerClosesConnectionsBeyondLimit(t *testing.T) {
	socket, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	l := LayerListener{Listener: socket, Connections: &Connections{Limit: 1}}
	accepted := make(chan net.Conn, 3)
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			accepted <- conn
		}
	}()
	dial := func() net.Conn {
		conn, err := net.Dial("tcp", socket.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		return conn
	}
	for range 2 {
		dial()
		first := <-accepted
		if _, err := dial().Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
			t.Fatalf("a second connection got %v, want it closed", err)
		}
		first.Close()
		first.Close() // must not make room for two
	}
	if n := l.Connections.Refused.Load(); n != 2 {
		t.Errorf("%d connections were refused, want 2", n)
	}
}
