package gateway_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/wrapperspb"

	edgeserver "github.com/rocketcycle/rocketcycle/internal/edge/server"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
)

// A subscription with no events is not ended by the server's timeouts or the slow-reader timeout.
func TestIdleSubscriptionStaysOpen(t *testing.T) {
	const limit = time.Second
	quiet := func(_ string, out sending) error {
		for i := range 2 {
			select {
			case <-time.After(2 * limit): // longer than every timeout
			case <-out.Context().Done():
				return out.Context().Err()
			}
			if err := out.SendMsg(wrapperspb.String(fmt.Sprint(i))); err != nil {
				return err
			}
		}
		return nil
	}
	s, err := newServer(edge.Config{SlowReader: limit}, subscriptionService(t, quiet))
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	handler := (*edgeserver.Server)(s).Gateway()
	web := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		handler.ServeHTTP(w, r)
		if w.Header().Get("X-Accel-Buffering") != "no" {
			t.Errorf("nginx would buffer a stream with the headers %v", w.Header())
		}
	}))
	web.Config.ReadTimeout, web.Config.WriteTimeout = limit, limit
	web.Config.Protocols = new(http.Protocols)
	web.Config.Protocols.SetHTTP1(true)
	web.Config.Protocols.SetUnencryptedHTTP2(true)
	web.Start()
	defer web.Close()
	var others sync.WaitGroup
	defer others.Wait()
	for _, d := range dialects() {
		r := &running{Server: s, t: t}
		conn := d.conn(r)
		conn.URL = web.URL
		others.Go(func() {
			w := r.watchConnect(conn, watchName, "x")
			for i := range 2 {
				if got, err := w.next(); got != fmt.Sprint(i) || err != nil {
					t.Errorf("%s: %q %v, want %d", d.name, got, err, i)
				}
			}
			if _, err := w.next(); !errors.Is(err, io.EOF) {
				t.Errorf("%s: ends with %v", d.name, err)
			}
		})
	}
	for major := 1; major <= 2; major++ {
		transport := &http.Transport{Protocols: new(http.Protocols)}
		transport.Protocols.SetHTTP1(major == 1)
		transport.Protocols.SetUnencryptedHTTP2(major == 2)
		defer transport.CloseIdleConnections()
		res, err := (&http.Client{Transport: transport, Timeout: 30 * time.Second}).Get(web.URL + "/v1/streams/x:subscribe")
		if err != nil {
			t.Errorf("HTTP/%d: %v", major, err)
			continue
		}
		lines := bufio.NewScanner(res.Body)
		for i := range 2 {
			if want := fmt.Sprintf(`{"result":"%d"}`, i); !lines.Scan() || lines.Text() != want {
				t.Errorf("HTTP/%d: %q %v, want %s", major, lines.Text(), lines.Err(), want)
			}
		}
		if lines.Scan() || lines.Err() != nil || res.ProtoMajor != major {
			t.Errorf("%s: ends with %q %v", res.Proto, lines.Text(), lines.Err())
		}
		_ = res.Body.Close()
	}
}

// A body that is announced but never sent does not hold a subscription open forever.
func TestSubscriptionWithMissingBodyTimesOut(t *testing.T) {
	s := startServices(t, edge.Config{DefaultTimeout: 200 * time.Millisecond}, subscriptionService(t, counting))
	c := open(t, s.HTTPAddr())
	if _, err := io.WriteString(c, "GET /v1/streams/x:subscribe HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\n"); err != nil {
		t.Fatal(err)
	}
	_ = c.SetReadDeadline(time.Now().Add(20 * time.Second))
	res, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		t.Fatal(err)
	}
	_ = res.Body.Close()
	if res.StatusCode != http.StatusBadRequest {
		t.Errorf("%d", res.StatusCode)
	}
}
