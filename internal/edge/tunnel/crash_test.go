package tunnel

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/connectivity"
)

// If this side closed the connection now and then, a node that is slow to accept the next one would count as crashed.
func TestConnectionWithoutCallsNeverBecomesIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var found atomic.Bool // only dial finds the node, because a socket would stop the test's clock
		client, err := NewClient(Config{Name: "test"}, func(string) (string, bool) { return "127.0.0.1:1", !found.Swap(true) })
		if err != nil {
			t.Fatal(err)
		}
		conn, err := client.dial("node")
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = conn.Close() }()
		conn.Connect()
		time.Sleep(24 * time.Hour)
		if conn.GetState() == connectivity.Idle {
			t.Error("gRPC has given up the connection")
		}
	})
}

func TestAwaitCrashNeedsLostConnectionAndFailedRedial(t *testing.T) {
	d := &directory{}
	client := dial(t, Config{}, d)
	addr, stop := serve(t, Config{}, fake{})
	stop()
	d.Store("node", addr)
	ctx, cancel := context.WithCancel(t.Context())
	crashed := make(chan error)
	go func() {
		for err := error(nil); err == nil; {
			err = client.AwaitCrash(ctx, "node", func() bool { return true })
			crashed <- err
		}
	}()
	quiet := func(why string) {
		t.Helper()
		select {
		case err := <-crashed:
			t.Fatalf("AwaitCrash returned %v for a node that %s", err, why)
		case <-time.After(2 * redialTimeout):
		}
	}
	quiet("was never reached")
	for reported := false; !reported; { // the client may not have connected yet when the server stops
		addr, stop = serve(t, Config{}, fake{})
		d.Store("node", addr)
		quiet("is running")
		stop()
		select {
		case err := <-crashed:
			if err != nil {
				t.Fatal(err)
			}
			reported = true
		case <-time.After(5 * redialTimeout):
		}
	}
	quiet("has been reported already")
	cancel()
	if err := <-crashed; !errors.Is(err, context.Canceled) {
		t.Errorf("got %v after the context has ended", err)
	}
}

// Two busy processes whose connections end at the same time must not remove each other.
func TestSlowRedialIsNoCrashWhileTheNodeResponds(t *testing.T) {
	silent, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0") // never answers a handshake
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = silent.Close() }()
	d := &directory{}
	d.Store("node", silent.Addr().String())
	for _, responds := range []bool{true, false} {
		conn, err := dial(t, Config{}, d).dial("node")
		if err != nil {
			t.Fatal(err)
		}
		if crashed := redialFails(t.Context(), conn, func() bool { return responds }); crashed == responds {
			t.Errorf("responds: %v, but crashed: %v", responds, crashed)
		}
		_ = conn.Close()
	}
}
