package resultcache

import (
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/edge/store"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A repeat is remembered of the same request, for half the time for which its key
// counts, and of what took effect; in the store, of the same platform. A clock that is
// not the machine's is gone by. What the home knew already, it alone forgets in time.
func TestWhatIsRemembered(t *testing.T) {
	kept, err := store.Open(store.Config{Dir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	ahead := -1000 * time.Hour
	r := New(func() time.Time { return time.Now().Add(ahead) }, 1<<20)
	r.store.Store(kept)
	spared := 0
	fresh := func(platform string) *Repeats {
		m := NewRepeats(r, func() { spared++ })
		if platform != "" {
			m.Of(platform)
		}
		return m
	}
	one := fresh("one")
	end := func(key string, failed *rkcyv1.Error, original []byte) *rkcyv1.Idempotency {
		id, claim := txn.NewID(), &rkcyv1.Idempotency{Key: key, Fingerprint: []byte("print of " + key)}
		one.Claimed(id, claim)
		if one.Repeated(claim) != nil {
			t.Errorf("%s: known before it has ended", key)
		}
		response := &rkcyv1.Response{TxnId: id[:], Error: failed, OriginalTxnId: original, Results: []*rkcyv1.StepResult{{Version: 3}}}
		r.Answered(response)
		one.Took(response)
		return claim
	}
	good, bad := end("good", nil, nil), end("bad", &rkcyv1.Error{Code: errcode.Aborted}, nil)
	earlier := txn.NewID()
	again := end("again", nil, earlier[:])
	if found := one.Repeated(good); found == nil || found.GetResults()[0].GetVersion() != 3 {
		t.Errorf("%v", found)
	}
	other := &rkcyv1.Idempotency{Key: "good", Fingerprint: []byte("another request")}
	if one.Repeated(other) != nil || one.Repeated(bad) != nil || one.Repeated(again) != nil || one.Repeated(&rkcyv1.Idempotency{Key: "new"}) != nil || spared != 1 {
		t.Errorf("too much is known; spared %d", spared)
	}
	// What is written waits for nobody.
	for end := time.Now().Add(time.Minute); kept.Stats().Written < 4 && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}
	for platform, want := range map[string]bool{"one": true, "two": false, "": false} {
		if found := fresh(platform).Repeated(good); (found != nil) != want {
			t.Errorf("platform %q: %v", platform, found)
		}
	}
	if fresh("one").Repeated(other) != nil || fresh("one").Repeated(bad) != nil || fresh("one").Repeated(again) != nil {
		t.Error("the store knows too much")
	}
	ahead += repeatAge + time.Minute
	if one.Repeated(good) != nil || fresh("one").Repeated(good) != nil {
		t.Error("remembered for too long")
	}
	r.store.Store(nil)
	if err := kept.Close(); err != nil {
		t.Error(err)
	}
}

func TestBounded(t *testing.T) {
	b := newBounded[string, int](2)
	for i, k := range []string{"a", "b", "a", "c"} {
		b.put(k, i)
	}
	_, a := b.get("a")
	if v, ok := b.get("b"); a || !ok || v != 1 || len(b.m) != 2 || len(b.ring) != 2 {
		t.Errorf("%+v", b)
	}
	if v, ok := b.remove("c"); !ok || v != 3 || len(b.m) != 1 {
		t.Errorf("%+v", b)
	}
}
