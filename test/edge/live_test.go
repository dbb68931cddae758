package edge

import (
	"bufio"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	edgeclient "github.com/rocketcycle/rocketcycle/pkg/edge/client"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// liveKeys is the number of characters, which is below a player's limit.
const liveKeys = 8

// liveView is a client's copy of the characters of one player.
type liveView struct {
	player string

	mu sync.Mutex
	// rows is nil until the first update.
	rows map[string]*rpgv1.Character
	// gold holds the last amount seen for each key. Every write increases it, also across a deletion.
	gold map[string]int64
}

func (v *liveView) apply(rows []*edgev1.ListRow) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.rows = map[string]*rpgv1.Character{}
	for _, r := range rows {
		c, key := &rpgv1.Character{}, r.GetKey()
		if err := r.GetInstance().UnmarshalTo(c); err != nil {
			return err
		}
		if c.GetPlayerId() != v.player || c.GetCurrency().GetGold() < v.gold[key] || v.rows[key] != nil {
			return fmt.Errorf("got %v after a row with %d gold", c, v.gold[key])
		}
		v.rows[key], v.gold[key] = c, c.GetCurrency().GetGold()
	}
	return nil
}

// equals reports whether the view has caught up, and has exactly its player's characters among the given ones.
func (v *liveView) equals(all map[string]*rpgv1.Character) bool {
	want := maps.Clone(all)
	maps.DeleteFunc(want, func(_ string, c *rpgv1.Character) bool { return c.GetPlayerId() != v.player })
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.rows != nil && maps.EqualFunc(v.rows, want, func(a, b *rpgv1.Character) bool { return proto.Equal(a, b) })
}

// livePlatform runs writers and live lists.
type livePlatform struct {
	t      *testing.T
	client *edgeclient.Client
	views  []*liveView
	// followed has the gold that each subscription to one character has seen last, or 0 while that does not exist.
	// It is used only if follows is set.
	follows  bool
	followed [liveKeys]atomic.Int64
	// gold is the amount of the last write.
	gold atomic.Int64
}

func connectTo(t *testing.T, nodes ...*node.Node) *edgeclient.Client {
	t.Helper()
	cfg := edgeclient.Config{Attempts: 1000}
	for _, n := range nodes {
		cfg.Addrs = append(cfg.Addrs, n.GRPCAddr())
	}
	c, err := edgeclient.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

// subscribe starts a list for each player, on clients that choose among the given edges.
func (w *livePlatform) subscribe(edges ...*node.Node) {
	for _, player := range []string{"p0", "p1"} {
		v := &liveView{player: player, gold: map[string]int64{}}
		w.views = append(w.views, v)
		followList(w.t, connectTo(w.t, edges...),
			&edgev1.SubscribeListRequest{Concern: "character", Filter: "player_id = " + player}, v.apply)
	}
}

// followCharacters subscribes to each character until the test ends.
func (w *livePlatform) followCharacters() {
	w.follows = true
	var running sync.WaitGroup
	w.t.Cleanup(running.Wait)
	for i := range liveKeys {
		var most int64
		take := func(e *edgev1.InstanceEvent) error {
			c := &rpgv1.Character{}
			err := proto.Unmarshal(e.GetInstance().GetValue(), c)
			gold := c.GetCurrency().GetGold()
			if e.GetVersion() > 0 && gold < most {
				return fmt.Errorf("got %v after a state with %d gold", c, most)
			}
			most = max(most, gold)
			w.followed[i].Store(gold)
			return err
		}
		running.Go(func() {
			in := &edgev1.SubscribeRequest{Concern: "character", Key: fmt.Sprint("c", i)}
			if err := w.client.Subscribe(w.t.Context(), in, take); w.t.Context().Err() == nil {
				w.t.Errorf("the subscription %v has ended: %v", in, err)
			}
		})
	}
}

// followList calls fn with each state of a live list until the test ends. The test fails if the list ends earlier.
func followList(t *testing.T, c *edgeclient.Client, in *edgev1.SubscribeListRequest, fn func([]*edgev1.ListRow) error) {
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() {
		if err := c.SubscribeList(t.Context(), in, fn); t.Context().Err() == nil {
			t.Errorf("the list %v has ended: %v", in, err)
		}
	})
}

// during creates, changes, moves and deletes characters while fn runs, and a little before and after. It then waits
// until every list equals the result of a linearizable read.
func (w *livePlatform) during(fn func()) {
	w.t.Helper()
	var writers sync.WaitGroup
	var stop atomic.Bool
	func() {
		defer writers.Wait()
		defer stop.Store(true)
		for i := range liveKeys {
			writers.Go(func() {
				for rng := rand.New(rand.NewPCG(uint64(i), uint64(w.gold.Load()))); !stop.Load(); time.Sleep(5 * time.Millisecond) {
					w.write(fmt.Sprint("c", i), rng)
					nodetest.Pace()
				}
			})
		}
		for _, step := range []func(){fn, func() {}} {
			want := w.gold.Load() + 100
			w.await("more writes", func() bool { return w.gold.Load() > want })
			step()
		}
	}()
	w.await("the lists to equal the instances", func() bool {
		truth, err := w.truth()
		for _, v := range w.views {
			if err != nil || !v.equals(truth) {
				return false
			}
		}
		for i := range liveKeys {
			if w.follows && w.followed[i].Load() != truth[fmt.Sprint("c", i)].GetCurrency().GetGold() {
				return false
			}
		}
		return true
	})
}

// write tries a random change. It fails if the character is missing or, for a creation, exists.
func (w *livePlatform) write(key string, rng *rand.Rand) {
	ctx, game := w.t.Context(), rpgv1.NewRpgServiceClient(w.client)
	c := &rpgv1.Character{Id: key, Fullname: key, PlayerId: fmt.Sprint("p", rng.IntN(2)), Currency: &rpgv1.Currency{Gold: w.gold.Add(1)}}
	switch rng.IntN(6) {
	case 0:
		_, _ = game.DeleteCharacter(ctx, &rpgv1.DeleteCharacterRequest{Id: key})
	case 1, 2:
		_, _ = game.CreateCharacter(ctx, &rpgv1.CreateCharacterRequest{Character: c})
	default:
		_, _ = game.UpdateCharacter(ctx, &rpgv1.UpdateCharacterRequest{
			Character: c, UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{"player_id", "currency"}},
		})
	}
}

func (w *livePlatform) truth() (map[string]*rpgv1.Character, error) {
	in := &edgev1.ReadRequest{Concern: "character"}
	for i := range liveKeys {
		in.Keys = append(in.Keys, fmt.Sprint("c", i))
	}
	out, err := edgev1.NewReadServiceClient(w.client).Read(w.t.Context(), in)
	all := map[string]*rpgv1.Character{}
	for _, r := range out.GetResults() {
		c := &rpgv1.Character{}
		if r.GetError() != nil || proto.Unmarshal(r.GetInstance().GetValue(), c) != nil {
			return nil, fmt.Errorf("cannot read %v", r)
		}
		all[r.GetKey()] = c
	}
	return all, err
}

// await waits for a condition, unless a watcher has already failed the test.
func (w *livePlatform) await(what string, ok func() bool) {
	w.t.Helper()
	testkit.Until(w.t, what, func() bool {
		if w.t.Failed() {
			w.t.Fatalf("gave up waiting for %s", what)
		}
		return ok()
	})
}

func TestLiveListsFollowConcurrentWriters(t *testing.T) {
	t.Parallel()
	platform := rpgtest.NewPlatform(t)
	main, _ := platform.Start(t, node.Roles{Edge: true, Processor: true})
	_, stopStorage := platform.Start(t, node.Roles{Storage: true})
	other, stopOther := platform.Start(t, node.Roles{Edge: true})
	w := &livePlatform{t: t, client: connectTo(t, main)}
	for _, id := range []string{"p0", "p1"} {
		if _, err := rpgv1.NewRpgServiceClient(w.client).CreatePlayer(t.Context(),
			&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: id, Username: "user" + id}}); err != nil {
			t.Fatal(err)
		}
	}
	w.during(func() {
		w.followCharacters()
		for range 5 { // about half of these clients start at the other edge
			w.subscribe(main, other)
		}
	})
	w.during(stopStorage)
	w.during(func() { // the database now lacks many changes
		stopOther()
		w.subscribe(main)
	})
	for _, v := range w.views {
		v.mu.Lock()
		if len(v.gold) == 0 {
			t.Errorf("the list of %s has never had a row", v.player)
		}
		v.mu.Unlock()
	}
	wantLiveListOverHTTP(t, main)
	if testing.Short() {
		return
	}
	w.during(func() {
		if _, err := platform.Repartition(t, t.Context(), 3); err != nil {
			t.Fatal(err)
		}
		w.subscribe(main)
		want := w.gold.Load() + 100 // meanwhile, no list may fall back to the rows of the database
		w.await("writes in the new partitions", func() bool { return w.gold.Load() > want })
		platform.Start(t, node.Roles{Storage: true})
	})
}

// wantLiveListOverHTTP checks the route, which differs from that of List only in its verb, and the positions in the query.
func wantLiveListOverHTTP(t *testing.T, n *node.Node) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	query := url.Values{"filter": {"player_id = nobody"}, "order_by": {"currency.gold desc"}, "limit": {"3"}, "after[gone]": {"x"}}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet,
		"http://"+n.HTTPAddr()+"/v1/instances/character:subscribe?"+query.Encode(), nil)
	if err != nil {
		t.Fatal(err)
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	lines := bufio.NewScanner(resp.Body)
	if !lines.Scan() || !strings.Contains(strings.ReplaceAll(lines.Text(), " ", ""), `"removed":["gone"]`) {
		t.Fatalf("got the line %q and the error %v, want the removal", lines.Text(), lines.Err())
	}
}
