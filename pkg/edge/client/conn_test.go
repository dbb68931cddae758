package client

import (
	"net"
	"testing"
	"time"
)

// Otherwise, an edge that has restarted would still count as down when the next one stops.
func TestReconnectDoesNotWaitForTheBackoffOfRequests(t *testing.T) {
	t.Parallel()
	edge, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer edge.Close()
	if err := edge.SetDeadline(time.Now().Add(30 * time.Second)); err != nil {
		t.Fatal(err)
	}
	c, err := New(Config{Addrs: []string{edge.Addr().String()}, Backoff: time.Hour, MaxBackoff: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	conn, _, err := c.current()
	if err != nil {
		t.Fatal(err)
	}
	conn.Connect()
	for attempt := range 3 {
		accepted, err := edge.Accept()
		if err != nil {
			t.Fatalf("after %d attempts to connect: %v", attempt, err)
		}
		_ = accepted.Close()
	}
}
