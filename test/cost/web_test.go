//go:build !race

package cost

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"testing"

	"github.com/coder/websocket"
	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
)

// The allocations that a trade in JSON may add to those of the Go client. A bare net/http handler that reads and writes the
// same JSON with protojson has 110. The limits leave room for smaller batches, which depend on the timing.
const (
	maxSocketExtra  = 55
	maxHTTPExtra    = 105
	maxConnectExtra = 130
)

const (
	// browsers is the number of connections, each of which has one trade in flight.
	browsers  = 64
	webTrades = 30 // of each browser
)

// trader runs a trade between two characters.
type trader func(lhs, rhs string) error

func tradeJSON(lhs, rhs string) string {
	return `{"lhs":{"character_id":"` + lhs + `","currency":{"gold":5}},"rhs":{"character_id":"` + rhs + `","currency":{"faction_0":3}}}`
}

func newKey() string { return uuid.Must(uuid.NewV7()).String() }

func overGo(ctx context.Context, r *rig) trader {
	return func(lhs, rhs string) error {
		_, err := r.game.Trade(ctx, &rpgv1.TradeRequest{
			Lhs: &rpgv1.TradeSide{CharacterId: lhs, Currency: &rpgv1.Currency{Gold: 5}},
			Rhs: &rpgv1.TradeSide{CharacterId: rhs, Currency: &rpgv1.Currency{Faction_0: 3}},
		})
		return err
	}
}

func overSocket(ctx context.Context, t *testing.T, r *rig) trader {
	t.Helper()
	options := &websocket.DialOptions{Subprotocols: []string{"rkcy.edge.v1.json"}}
	ws, _, err := websocket.Dial(ctx, "ws://"+r.web+"/v1/ws", options) //nolint:bodyclose // the library closes it
	must(t, err)
	t.Cleanup(func() { _ = ws.CloseNow() })
	return func(lhs, rhs string) error {
		const frame = `{"requests":[{"request_id":"1","method":"rpg.v1.RpgService/Trade","idempotency_key":"%s","body":%s}]}`
		if err := ws.Write(ctx, websocket.MessageText, fmt.Appendf(nil, frame, newKey(), tradeJSON(lhs, rhs))); err != nil {
			return err
		}
		_, response, err := ws.Read(ctx)
		if err == nil && !bytes.Contains(response, []byte(`"body"`)) {
			return fmt.Errorf("the trade has failed: %s", response)
		}
		return err
	}
}

func overHTTP(ctx context.Context, t *testing.T, url string) trader {
	client := &http.Client{Transport: &http.Transport{DisableCompression: true}}
	t.Cleanup(client.CloseIdleConnections)
	return func(lhs, rhs string) error {
		request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, strings.NewReader(tradeJSON(lhs, rhs)))
		if err != nil {
			return err
		}
		request.Header = http.Header{"Content-Type": {"application/json"}, "Idempotency-Key": {newKey()}}
		response, err := client.Do(request)
		if err != nil {
			return err
		}
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		if err == nil && response.StatusCode != http.StatusOK {
			return fmt.Errorf("the trade has failed: %s", body)
		}
		return err
	}
}

// allocationsOf lets each of the browsers run n trades, and returns the node's allocations for one of them.
func allocationsOf(t *testing.T, r *rig, n int, connect func() trader) int64 {
	t.Helper()
	id := func(i int) string { return "c" + strconv.Itoa(characters+i%characters) }
	traders := make([]trader, browsers)
	for i := range traders {
		traders[i] = connect()
		must(t, traders[i](id(i), id(i+1))) // opens the connection
	}
	before, _ := r.ask("query") // waits for the storage worker
	var group errgroup.Group
	for _, trade := range traders {
		group.Go(func() (err error) {
			for i := 0; i < n && err == nil; i++ {
				lhs := rand.N(characters)
				err = trade(id(lhs), id(lhs+1))
			}
			return err
		})
	}
	must(t, group.Wait())
	after, _ := r.ask("query")
	return (after - before) / int64(n*browsers)
}

// A browser's trade allocates little more than the Go client's. testTrade has created the characters.
func testWebWrites(ctx context.Context, t *testing.T, r *rig) {
	base := allocationsOf(t, r, webTrades, func() trader { return overGo(ctx, r) })
	for _, c := range []struct {
		protocol string
		limit    int64
		connect  func() trader
	}{
		{"WebSocket", maxSocketExtra, func() trader { return overSocket(ctx, t, r) }},
		{"HTTP", maxHTTPExtra, func() trader { return overHTTP(ctx, t, "http://"+r.web+"/v1/characters:trade") }},
		{"Connect", maxConnectExtra, func() trader { return overHTTP(ctx, t, "http://"+r.web+rpgv1.RpgService_Trade_FullMethodName) }},
	} {
		extra := allocationsOf(t, r, webTrades, c.connect) - base
		t.Logf("%s: %d allocations more than the Go client's %d", c.protocol, extra, base)
		if extra > c.limit {
			t.Errorf("%s: %d allocations more than the Go client's, want at most %d", c.protocol, extra, c.limit)
		}
	}
}
