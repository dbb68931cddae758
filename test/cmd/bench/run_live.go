package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"github.com/coder/websocket"
	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

const (
	// liveRows is the number of characters in each list.
	liveRows = 3
	// liveRate and liveSharedRate are the writes per second with separate lists and with one shared list.
	liveRate, liveSharedRate = 500, 10
	// liveInFlight limits the concurrent subscriptions and writes.
	liveInFlight = 64
)

// liveCell is a result of the live workload, in which each of many WebSockets has one live list at an edge in its own
// process.
type liveCell struct {
	Broker string `json:"broker"`
	Lists  int    `json:"lists"`
	// Shared is true if all lists have the same filter, so that every write concerns every client.
	Shared bool `json:"shared"`
	// Open is the time until all lists have caught up.
	Open time.Duration `json:"open_ns"`
	// RSSSockets is the edge's resident memory with the idle WebSockets, and RSS is its resident memory after the
	// measurement. A shared list is measured second, so its RSSSockets includes memory that the edge has yet to release.
	RSSSockets uint64 `json:"rss_sockets_bytes"`
	RSS        uint64 `json:"rss_bytes"`
	// Writes is the number of writes.
	Writes int `json:"writes"`
	// Latency is the time from sending a write until a client has an event that includes it.
	Latency measured `json:"latency"`
	// EdgeCPU is the edge's CPU time during the writes.
	EdgeCPU time.Duration `json:"edge_cpu_ns"`
}

func (c liveCell) print(out io.Writer) {
	_, _ = fmt.Fprintf(out, "live lists, %s: %d %s lists opened in %.1f s; RSS %d MiB (%d MiB with idle WebSockets); "+
		"%d writes in %.0f s, from request to event p50 %.1f ms, p99 %.1f ms, at most %.0f ms; edge CPU %.2f s\n",
		c.Broker, c.Lists, choose(c.Shared, "equal", "separate"), c.Open.Seconds(), c.RSS>>20, c.RSSSockets>>20,
		c.Writes, c.Latency.Seconds, ms(c.Latency.P50), ms(c.Latency.P99), ms(c.Latency.Max), c.EdgeCPU.Seconds())
}

// live measures the memory and the update latency of live lists.
func (r *runner) live(ctx context.Context, kind, bootstrap string) error {
	return r.withSeparateEdge(ctx, "live", kind, bootstrap, func(g *gameRun, at *child, addr string) error {
		lists := choose(r.o.Quick, 200, 5000)
		if err := createLists(ctx, g.client, lists); err != nil {
			return err
		}
		if _, err := g.lag.drain(ctx); err != nil {
			return err
		}
		run := &liveRun{gameRun: g, edge: at, addr: addr, sent: map[string][]time.Time{}}
		for _, shared := range []bool{false, true} {
			cell := liveCell{Broker: kind, Lists: lists, Shared: shared}
			if err := run.measureLists(ctx, &cell); err != nil {
				return err
			}
			r.result.Live = append(r.result.Live, cell)
			cell.print(os.Stderr)
		}
		return nil
	})
}

func livePlayer(list int) string { return fmt.Sprint("live", list) }

// createLists creates n players with liveRows characters each. Character i belongs to player i modulo n.
func createLists(ctx context.Context, c *client, n int) error {
	err := all(ctx, n, 256, func(ctx context.Context, i int) error {
		_, err := c.game.CreatePlayer(ctx, &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: livePlayer(i), Username: livePlayer(i)}})
		return err
	})
	if err != nil {
		return fmt.Errorf("create player: %w", err)
	}
	return all(ctx, n*liveRows, 256, func(ctx context.Context, i int) error {
		_, err := c.game.CreateCharacter(ctx, &rpgv1.CreateCharacterRequest{Character: newCharacter(i, livePlayer(i%n))})
		return err
	})
}

// liveRun is the state of the live workload. Each write adds 1 to a character's faction_2, so that amount is the
// number of writes that an event includes.
type liveRun struct {
	*gameRun
	edge *child
	addr string

	mu sync.Mutex
	// sent holds the times of all writes to each character.
	sent map[string][]time.Time
	// took holds one latency for each write and each client that has seen it.
	took []time.Duration
	// err is the first failure of a list.
	err error
}

func (r *liveRun) measureLists(ctx context.Context, c *liveCell) error {
	r.took, r.err = nil, nil
	s, caughtUp := &sockets{}, make([]chan error, c.Lists)
	defer s.close()
	for i := range caughtUp { // each socket needs its reader at once, to answer pings
		one, err := openSockets(ctx, r.addr, 1)
		if err != nil {
			return err
		}
		s.open, caughtUp[i] = append(s.open, one.open...), make(chan error, 1)
		s.readers.Go(func() { r.record(context.WithoutCancel(ctx), one.open[0], caughtUp[i]) })
	}
	sleep(ctx, time.Second) // let the edge release the memory used while opening the WebSockets
	idle, err := r.edge.usage()
	if err != nil {
		return err
	}
	began := time.Now()
	if err := all(ctx, c.Lists, liveInFlight, func(ctx context.Context, i int) error {
		return subscribeList(ctx, s.open[i], livePlayer(choose(c.Shared, 0, i)), caughtUp[i])
	}); err != nil {
		return fmt.Errorf("open the lists: %w", err)
	}
	c.Open = time.Since(began)
	before, err := r.edge.usage()
	if err != nil {
		return err
	}
	if err := r.write(ctx, c); err != nil {
		return err
	}
	c.Latency, err = r.awaitEvents(ctx, c.Writes*choose(c.Shared, c.Lists, 1))
	if err != nil {
		return err
	}
	after, err := r.edge.usage()
	c.RSSSockets, c.RSS, c.EdgeCPU = idle.RSSBytes, after.RSSBytes, after.CPU-before.CPU
	return err
}

// write funds characters at a fixed rate.
func (r *liveRun) write(ctx context.Context, c *liveCell) error {
	interval := time.Second / time.Duration(choose(c.Shared, liveSharedRate, liveRate))
	c.Writes = max(int(r.o.Duration/interval), 1)
	writes, ctx := errgroup.WithContext(ctx)
	writes.SetLimit(liveInFlight)
	began := time.Now()
	for i := range c.Writes {
		due := began.Add(time.Duration(i) * interval)
		sleep(ctx, time.Until(due))
		id := characterID(choose(c.Shared, i*c.Lists, i) % (c.Lists * liveRows))
		r.mu.Lock()
		r.sent[id] = append(r.sent[id], due) // a write that starts late counts as slow
		r.mu.Unlock()
		writes.Go(func() error {
			_, err := r.client.fund(ctx, &rpgv1.FundCharacterRequest{Id: id, Currency: &rpgv1.Currency{Faction_2: 1}})
			return err
		})
	}
	return writes.Wait()
}

// awaitEvents waits until the clients have seen the given total number of writes, and summarizes the latencies.
func (r *liveRun) awaitEvents(ctx context.Context, want int) (measured, error) {
	for deadline := time.Now().Add(time.Minute); ; sleep(ctx, 20*time.Millisecond) {
		r.mu.Lock()
		took, err := r.took, errors.Join(r.err, ctx.Err())
		r.mu.Unlock()
		switch {
		case err != nil:
			return measured{}, err
		case len(took) == want:
			return summary(took, r.o.Duration)
		case time.Now().After(deadline):
			return measured{}, fmt.Errorf("the clients have seen %d writes, want %d", len(took), want)
		}
	}
}

// subscribeList opens a list, and waits until it has caught up.
func subscribeList(ctx context.Context, ws *websocket.Conn, player string, caughtUp <-chan error) error {
	body, err := proto.Marshal(&edgev1.SubscribeListRequest{Concern: concernName, Filter: fmt.Sprintf("player_id = %q", player)})
	if err != nil {
		return err
	}
	raw, err := frame.Proto.Marshal(&edgev1.ClientFrame{Requests: []*edgev1.Envelope{{
		RequestId: "1", Method: edgev1.PushService_SubscribeList_FullMethodName, Body: body,
	}}})
	if err != nil {
		return err
	}
	if err := ws.Write(ctx, websocket.MessageBinary, raw); err != nil {
		return err
	}
	select {
	case err := <-caughtUp:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// record reports on caughtUp whether a list has started, and then measures its events until its socket is closed.
func (r *liveRun) record(ctx context.Context, ws *websocket.Conn, caughtUp chan<- error) {
	seen, err := readRows(ctx, ws)
	for caughtUp <- err; err == nil; {
		var rows []*rpgv1.Character
		rows, err = readUpdate(ctx, ws)
		now := time.Now()
		r.mu.Lock()
		for _, c := range rows {
			for id := c.GetId(); seen[id] < c.GetCurrency().GetFaction_2(); seen[id]++ {
				r.took = append(r.took, now.Sub(r.sent[id][seen[id]]))
			}
		}
		if r.err == nil {
			r.err = err
		}
		r.mu.Unlock()
	}
}

// readRows reads the first update of a list, and returns the number of writes that each of its rows includes.
func readRows(ctx context.Context, ws *websocket.Conn) (map[string]int64, error) {
	rows, err := readUpdate(ctx, ws)
	if err == nil && len(rows) != liveRows {
		err = fmt.Errorf("a list has %d rows, want %d", len(rows), liveRows)
	}
	writes := map[string]int64{}
	for _, c := range rows {
		writes[c.GetId()] = c.GetCurrency().GetFaction_2()
	}
	return writes, err
}

// readUpdate returns the rows in the next event of a list. The lists are so small that an update is one event.
func readUpdate(ctx context.Context, ws *websocket.Conn) (rows []*rpgv1.Character, _ error) {
	_, raw, err := ws.Read(ctx)
	if err != nil {
		return nil, err
	}
	f, err := frame.Proto.Server(raw)
	if err != nil {
		return nil, err
	}
	if len(f.GetParts()) != 1 {
		return nil, fmt.Errorf("a live list has ended with %v", f)
	}
	e := &edgev1.ListEvent{}
	if err := proto.Unmarshal(f.GetParts()[0].GetBody(), e); err != nil {
		return nil, err
	}
	for _, r := range e.GetRows() {
		c := &rpgv1.Character{}
		if err := proto.Unmarshal(r.GetInstance().GetValue(), c); err != nil {
			return nil, err
		}
		rows = append(rows, c)
	}
	return rows, nil
}
