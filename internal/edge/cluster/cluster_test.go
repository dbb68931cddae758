package cluster

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"go.uber.org/goleak"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func open(t *testing.T, cfg Config) (*Cluster, error) {
	t.Helper()
	if cfg.Label == "" {
		cfg.Label = "rpg.test"
	}
	if cfg.Role == "" {
		cfg.Role = "edge"
	}
	cfg.probeInterval = 200 * time.Millisecond
	c, err := Open(cfg)
	if err == nil {
		t.Cleanup(func() {
			if err := c.Close(); err != nil {
				t.Error(err)
			}
		})
	}
	return c, err
}

func mustOpen(t *testing.T, cfg Config) *Cluster {
	t.Helper()
	c, err := open(t, cfg)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// eventLog collects membership events.
type eventLog struct {
	mu   sync.Mutex
	list []string
}

func (o *eventLog) add(e Event) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.list = append(o.list, e.Kind.String()+" "+e.Node.ID)
}

func (o *eventLog) has(what string) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Contains(o.list, what)
}

func TestMembership(t *testing.T) {
	a := mustOpen(t, Config{ID: "a", Tunnel: "127.0.0.1:1", ReplicaSets: []string{"edge/one"}})
	join := []string{a.Self().Addr}
	var seen, slow eventLog
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	release := make(chan struct{})
	wg.Go(func() { a.Follow(ctx, seen.add) })
	wg.Go(func() {
		a.Follow(ctx, func(e Event) { // a slow follower must not delay the others
			select {
			case <-release:
			case <-ctx.Done():
			}
			slow.add(e)
		})
	})
	b := mustOpen(t, Config{ID: "b", Role: "process", Join: join, Tunnel: "127.0.0.1:2", ReplicaSets: []string{"process/one", "edge/one"}})
	c := mustOpen(t, Config{ID: "c", Join: join})
	for _, n := range []*Cluster{a, b, c} {
		testkit.Until(t, "three nodes do not know each other", func() bool { return len(n.Nodes()) == 3 })
	}
	// On a slow machine, a live node may briefly be considered dead.
	testkit.Until(t, "c has not received the metadata of b", func() bool {
		n, _ := c.Find("b")
		return n.Role == "process" && n.Tunnel == "127.0.0.1:2"
	})
	testkit.Until(t, "c does not know the replica set", func() bool {
		set := c.ReplicaSet("edge/one")
		return len(set) == 2 && set[0].ID == "a" && set[1].ID == "b"
	})
	// A note replaces the previous one, and an oversized note is ignored.
	b.Tell([]byte("first"))
	b.Tell([]byte("news"))
	b.Tell(make([]byte, MaxNote+1))
	testkit.Until(t, "a has not received the note of b", func() bool { return string(a.Told()["b"]) == "news" })
	// b crashes, and c leaves gracefully.
	b.Own(map[string][]int32{"topic": {3}})
	testkit.Until(t, "b owns nothing", func() bool { n, _, ok := a.Owner("topic", 3); return ok && n.ID == "b" })
	b.mu.Lock()
	b.closed = true // make Close a no-op
	b.mu.Unlock()
	if err := b.list.Shutdown(); err != nil {
		t.Fatal(err)
	}
	testkit.Until(t, "the dead node is still a member", func() bool { _, found := a.Find("b"); return !found && seen.has("fail b") })
	if _, _, ok := a.Owner("topic", 3); ok || len(a.Told()) > 0 {
		t.Error("a dead node owns something")
	}
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}
	testkit.Until(t, "no leave event for c", func() bool { return seen.has("leave c") })
	close(release)
	testkit.Until(t, "the slow follower lost events", func() bool {
		return slow.has("join a") && slow.has("join b") && slow.has("fail b") && slow.has("leave c")
	})
}

func TestOwnershipSpreads(t *testing.T) {
	a := mustOpen(t, Config{ID: "a"})
	b := mustOpen(t, Config{ID: "b", Join: []string{a.Self().Addr}})
	var even []int32
	for p := int32(0); p < maxPartitions; p += 2 {
		even = append(even, p)
	}
	a.Own(map[string][]int32{"small": {0, 1}, "large": even})
	owner := func(at *Cluster, topic string, p int32, want string) func() bool {
		return func() bool { n, _, ok := at.Owner(topic, p); return ok && n.ID == want || !ok && want == "" }
	}
	testkit.Until(t, "b does not know of a", owner(b, "large", 4094, "a"))
	testkit.Until(t, "b does not know of a", owner(b, "small", 1, "a"))
	if !owner(b, "large", 4095, "")() || !owner(b, "small", 2, "")() || !owner(b, "small", -1, "")() || !owner(b, "other", 0, "")() {
		t.Error("an unannounced partition has an owner")
	}
	// b takes over a partition before a releases it. The later announcement wins.
	b.own.set(map[string][]int32{"small": {1}}, time.Now().Add(time.Minute).UnixMilli())
	testkit.Until(t, "a does not know of b", owner(a, "small", 1, "b"))
	a.own.set(map[string][]int32{"small": {0}}, time.Now().Add(2*time.Minute).UnixMilli())
	testkit.Until(t, "a still owns what it gave up", owner(b, "large", 0, ""))
	if !owner(b, "small", 0, "a")() && !owner(b, "small", 1, "b")() {
		t.Error("partitions that were not released have no owner")
	}
	// A node that joins later learns the existing announcements.
	c := mustOpen(t, Config{ID: "c", Join: []string{b.Self().Addr}})
	testkit.Until(t, "c does not know of a", owner(c, "small", 0, "a"))
}

func TestForgedNodeIsRejected(t *testing.T) {
	keys, err := ParseKeys([]byte("# the key\n" + NewKey() + "\n"))
	if err != nil {
		t.Fatal(err)
	}
	other, _ := ParseKeys([]byte(NewKey()))
	a := mustOpen(t, Config{ID: "a", Keys: keys})
	join := []string{a.Self().Addr}
	for name, forged := range map[string]Config{
		"another key":      {ID: "forged", Keys: other, Join: join},
		"no key":           {ID: "forged", Join: join},
		"another platform": {ID: "forged", Keys: keys, Join: join, Label: "rpg.prod"},
	} {
		if _, err := open(t, forged); txn.CodeOf(err) != errcode.Unavailable {
			t.Errorf("%s: %v", name, err)
		}
		if n := len(a.Nodes()); n != 1 {
			t.Errorf("%s: there are %d nodes", name, n)
		}
	}
	// A node with the right key and label but invalid metadata is not admitted.
	for _, said := range []string{"", "{", `{"r":""}`, `{"r":"edge","t":"nowhere"}`, `{"r":"` + strings.Repeat("x", 100) + `"}`} {
		liar := forge(t, keys, []byte(said))
		_, _ = liar.Join(join) // the liar learns about a, but a does not admit it
		mustOpen(t, Config{ID: "witness" + said, Keys: keys, Join: join})
		testkit.Until(t, "a valid node was not admitted", func() bool { _, ok := a.Find("witness" + said); return ok })
		if _, ok := a.Find("liar"); ok {
			t.Errorf("a node with metadata %q was admitted", said)
		}
	}
	mustOpen(t, Config{ID: "b", Keys: keys, Join: join})
	testkit.Until(t, "a node with the key was not admitted", func() bool { _, ok := a.Find("b"); return ok })
}

// forge returns a plain memberlist node that announces the given metadata.
func forge(t *testing.T, keys [][]byte, said []byte) *memberlist.Memberlist {
	t.Helper()
	m := memberlist.DefaultLocalConfig()
	m.Name, m.Label, m.BindAddr, m.BindPort, m.AdvertisePort = "liar", "rpg.test", "127.0.0.1", 0, 0
	m.SecretKey, m.Logger = keys[0], slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug)
	m.Delegate = fixedMeta(said)
	list, err := memberlist.Create(m)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := list.Shutdown(); err != nil {
			t.Error(err)
		}
	})
	return list
}

type fixedMeta []byte

func (s fixedMeta) NodeMeta(int) []byte             { return s }
func (fixedMeta) NotifyMsg([]byte)                  {}
func (fixedMeta) GetBroadcasts(int, int) [][]byte   { return nil }
func (fixedMeta) LocalState(bool) []byte            { return []byte("[]") }
func (fixedMeta) MergeRemoteState(_ []byte, _ bool) {}

// Client addresses set after joining reach the other nodes.
func TestServeAnnouncesClientAddresses(t *testing.T) {
	a := mustOpen(t, Config{ID: "a"})
	b := mustOpen(t, Config{ID: "b"})
	if err := b.Join([]string{a.Self().Addr}); err != nil {
		t.Fatal(err)
	}
	if err := a.Serve("127.0.0.1:1", "127.0.0.1:2"); err != nil {
		t.Fatal(err)
	}
	testkit.Until(t, "b does not know where a serves", func() bool {
		n, _ := b.Find("a")
		return n.HTTP == "127.0.0.1:1" && n.GRPC == "127.0.0.1:2"
	})
	if err := a.Serve(strings.Repeat("x", 600), ""); txn.CodeOf(err) != errcode.InvalidArgument {
		t.Error(err)
	}
	if err := a.Serve("nowhere", ""); txn.CodeOf(err) != errcode.InvalidArgument {
		t.Error(err)
	}
	if err := b.Join([]string{"127.0.0.1:1"}); txn.CodeOf(err) != errcode.Unavailable {
		t.Error(err)
	}
}

func TestKeysRotate(t *testing.T) {
	both, err := ParseKeys([]byte(NewKey() + "\n" + NewKey()))
	if err != nil {
		t.Fatal(err)
	}
	before, after := both[:1], both[1:]
	a := mustOpen(t, Config{ID: "a", Keys: before})
	b := mustOpen(t, Config{ID: "b", Keys: before, Join: []string{a.Self().Addr}})
	for _, keys := range [][][]byte{both, {both[1], both[0]}, after} {
		for _, n := range []*Cluster{a, b} {
			if err := n.SetKeys(keys); err != nil {
				t.Fatal(err)
			}
		}
	}
	c := mustOpen(t, Config{ID: "c", Keys: after, Join: []string{b.Self().Addr}})
	for _, n := range []*Cluster{a, b, c} {
		testkit.Until(t, "a node was lost with the old key", func() bool { return len(n.Nodes()) == 3 })
	}
	if _, err := open(t, Config{ID: "late", Keys: before, Join: []string{a.Self().Addr}}); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("the old key: %v", err)
	}
	plain := mustOpen(t, Config{})
	if err := plain.SetKeys(after); txn.CodeOf(err) != errcode.FailedPrecondition {
		t.Errorf("a node without keys: %v", err)
	}
}

func TestConfigIsChecked(t *testing.T) {
	for want, cfg := range map[string]Config{
		"label and role":     {},
		"key is required":    {Label: "l", Role: "r", Listen: "192.0.2.1:0"},
		"not host:port":      {Label: "l", Role: "r", Listen: "nonsense"},
		"not an IP":          {Label: "l", Role: "r", Listen: "localhost:0"},
		"wildcard address":   {Label: "l", Role: "r", Listen: "[::]:0"},
		"join":               {Label: "l", Role: "r", Join: []string{"host"}},
		"key 1":              {Label: "l", Role: "r", Keys: [][]byte{[]byte("short")}},
		"at most 512":        {Label: "l", Role: "r", ReplicaSets: []string{strings.Repeat("x", 600)}},
		"the label has 300 ": {Label: strings.Repeat("l", 300), Role: "r"},
	} {
		if _, err := Open(cfg); txn.CodeOf(err) != errcode.InvalidArgument || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v", want, err)
		}
	}
	for _, file := range []string{"", "# nothing\n", "not base64!", "c2hvcnQ="} {
		if _, err := ParseKeys([]byte(file)); txn.CodeOf(err) != errcode.InvalidArgument || strings.Contains(err.Error(), "c2hvcnQ") {
			t.Errorf("%q: %v", file, err)
		}
	}
}

// Memberlist's timers can fire after shutdown, which must not produce log output.
func TestClosedClusterLogsNothing(t *testing.T) {
	var said strings.Builder
	c, err := open(t, Config{Logger: slog.New(slog.NewTextHandler(&said, nil))})
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}
	before := said.String()
	events{c}.NotifyLeave(&memberlist.Node{Name: "other"})
	if said.String() != before {
		t.Errorf("logged after Close: %s", said.String()[len(before):])
	}
}
