package devbroker

import (
	"bufio"
	"net"
	"testing"
	"time"
)

// request returns the start of a Kafka request with the given client id.
func request(client string) []byte {
	out := []byte{0, 0, 0, 0, 0, 18, 0, 3, 0, 0, 0, 1, 0, byte(len(client))}
	return append(append(out, client...), "rest"...)
}

func TestLinks(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	links := NewLinks()
	l = links.listener(l)
	defer func() { _ = l.Close() }()
	// Echo everything that each connection sends.
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer func() { _ = c.Close() }()
				buf := make([]byte, 100)
				for {
					n, err := c.Read(buf)
					if err != nil {
						return
					}
					if _, err := c.Write(buf[:n]); err != nil {
						return
					}
				}
			}()
		}
	}()
	dial := func() net.Conn {
		c, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
	responds := func(c net.Conn, within time.Duration) bool {
		if err := c.SetReadDeadline(time.Now().Add(within)); err != nil {
			t.Fatal(err)
		}
		n, err := bufio.NewReader(c).Read(make([]byte, 100))
		return err == nil && n > 0
	}
	say := func(c net.Conn, text []byte) {
		if _, err := c.Write(text); err != nil {
			t.Fatal(err)
		}
	}
	a, b := dial(), dial()
	say(a, request("a-1"))
	if !responds(a, time.Minute) {
		t.Fatal("no response")
	}
	links.Hold("a")
	say(a, []byte("more"))
	if responds(a, 50*time.Millisecond) {
		t.Error("a link that is held let something through")
	}
	say(b, request("b-1"))
	if !responds(b, time.Minute) {
		t.Error("the link of another client is held")
	}
	late := dial() // a new connection from the same client
	say(late, request("a-2"))
	if responds(late, 50*time.Millisecond) {
		t.Error("a new link let something through")
	}
	links.Hold("")
	say(b, []byte("more"))
	if responds(b, 50*time.Millisecond) {
		t.Error("not every link is held")
	}
	links.Release("")
	if !responds(b, time.Minute) {
		t.Error("data sent while the link was held is lost")
	}
	links.Release("a")
	if !responds(a, time.Minute) || !responds(late, time.Minute) {
		t.Error("data sent while the link was held is lost")
	}
}
