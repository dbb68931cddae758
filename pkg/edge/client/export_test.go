package client

import (
	"testing"
	"time"
)

// AwaitStream waits until calls to the current edge share a stream.
func (c *Client) AwaitStream(t testing.TB) {
	t.Helper()
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(time.Millisecond) {
		conn, _, err := c.current()
		if err != nil {
			t.Fatal(err)
		}
		s := c.sharedOn(conn, nil)
		s.mu.Lock()
		open := s.open
		s.mu.Unlock()
		if open {
			return
		}
	}
	t.Fatal("no stream has opened")
}
