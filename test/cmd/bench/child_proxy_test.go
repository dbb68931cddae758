package main

import (
	"bytes"
	"context"
	"io"
	"net"
	"testing"
	"time"
)

func TestProxyDelaysDataWithoutLimitingBandwidth(t *testing.T) {
	const delay = 500 * time.Millisecond
	listen := func() net.Listener {
		l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = l.Close() })
		return l
	}
	echo, front := listen(), listen()
	go func() {
		if c, err := echo.Accept(); err == nil {
			_, _ = io.Copy(c, c)
			_ = c.Close()
		}
	}()
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- proxyConfig{Target: echo.Addr().String(), Delay: delay}.serve(ctx, front) }()
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", front.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()

	// This takes at least 100 reads, so a proxy that waited after each would need 100 times the delay.
	sent := bytes.Repeat([]byte("0123456789"), 10*64<<10)
	began := time.Now()
	if _, err := conn.Write(sent); err != nil {
		t.Fatal(err)
	}
	got := make([]byte, len(sent))
	if _, err := io.ReadFull(conn, got); err != nil || !bytes.Equal(got, sent) {
		t.Fatalf("the echo differs from what was sent: %v", err)
	}
	if took := time.Since(began); took < 2*delay || took > 50*delay {
		t.Errorf("the round trip took %v, want a little over %v", took, 2*delay)
	}
	stop()
	if err := <-done; err != nil {
		t.Error(err)
	}
}
