package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"github.com/coder/websocket"
	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	costsv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/costs/proto/costs/v1"
)

// countWriter sends one caller's writes. It is given the key of a counter.
type countWriter func(id string) error

// writeThroughEachInterface sends the same small write through the Go client, and in each way that a browser has.
func (s *costSite) writeThroughEachInterface(ctx context.Context) (err error) {
	callers, measured := 6*s.scale, s.times(20_000)
	web := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: callers}}
	defer web.CloseIdleConnections()
	for _, through := range []struct {
		name    string
		connect func(context.Context) (countWriter, error)
	}{
		{"the Go client", s.connectGo},
		{"a WebSocket each", s.connectSocket},
		{"HTTP and JSON", s.connectHTTP(web, "/v1/counts")},
		{"Connect", s.connectHTTP(web, costsv1.Costs_Count_FullMethodName)},
	} {
		run := func(writes int) error {
			group, ctx := errgroup.WithContext(ctx)
			for caller := range callers {
				group.Go(func() error {
					write, err := through.connect(ctx)
					for i := caller; i < writes && err == nil; i += callers {
						err = write(strconv.Itoa(i % costCounters))
					}
					return err
				})
			}
			return group.Wait()
		}
		err = errors.Join(err, run(measured/10), s.awaitDatabase(ctx), // a warm-up
			s.cost(ctx, "callers write through "+through.name+": per write", callers, measured, func() error { return run(measured) }))
	}
	return err
}

func (s *costSite) connectGo(ctx context.Context) (countWriter, error) {
	return func(id string) error {
		_, err := s.client.Count(ctx, &costsv1.Key{Id: id})
		return err
	}, nil
}

func (s *costSite) connectHTTP(web *http.Client, path string) func(context.Context) (countWriter, error) {
	return func(ctx context.Context) (countWriter, error) {
		return func(id string) error {
			key, err := s.conns[0].NewIdempotencyKey(ctx)
			if err != nil {
				return err
			}
			request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+s.servers[0].HTTP+path,
				strings.NewReader(`{"id":"`+id+`"}`))
			if err != nil {
				return err
			}
			request.Header.Set("Content-Type", "application/json")
			request.Header.Set(edge.IdempotencyKey, key)
			return exchangeJSON(web, request, &struct{}{})
		}, nil
	}
}

// connectSocket opens a WebSocket, which closes when ctx ends.
func (s *costSite) connectSocket(ctx context.Context) (countWriter, error) {
	options := &websocket.DialOptions{Subprotocols: []string{frame.SubprotocolJSON}}
	socket, _, err := websocket.Dial(ctx, "ws://"+s.servers[0].HTTP+"/v1/ws", options) //nolint:bodyclose // the socket owns the body
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { _ = socket.CloseNow() })
	sent := 0
	return func(id string) error {
		key, err := s.conns[0].NewIdempotencyKey(ctx)
		if err != nil {
			return err
		}
		sent++
		request := fmt.Appendf(nil, `{"requests":[{"request_id":"%d","method":%q,"idempotency_key":%q,"body":{"id":%q}}]}`,
			sent, costsv1.Costs_Count_FullMethodName[1:], key, id)
		if err := socket.Write(ctx, websocket.MessageText, request); err != nil {
			return err
		}
		_, response, err := socket.Read(ctx)
		if err == nil && !bytes.Contains(response, []byte(`"value"`)) {
			err = fmt.Errorf("the response is %s", response)
		}
		return err
	}, nil
}
