package workload

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/test/isolation"
)

// perKey is the number of writes after which the workload stops using an instance and creates a new
// one. It is high enough to cause conflicts, and low enough to keep lists short.
const perKey = 60

// A lazy list is an instance of listB that does not exist until a program first appends to it. It is replaced after
// only perLazyKey writes, so that programs often compete to create one.
const (
	lazyPrefix = "lazy"
	perLazyKey = 3
)

func isLazy(o isolation.Object) bool { return strings.HasPrefix(o.Key, lazyPrefix) }

// keys tracks the small set of "hot" instances that the clients currently access. It is safe for
// concurrent use.
type keys struct {
	client *txnsubmit.Client

	mu    sync.Mutex
	spots map[string][]*spot // by Concern
	all   []isolation.Object
	value int64
	// lazy and ranged are the spots of the current lazy list and ranged list.
	lazy, ranged spot
	// conditional holds the values that a program writes only for some results of its reads.
	conditional map[int64]bool
}

type spot struct {
	object  isolation.Object
	writes  int
	version int
	renewal sync.Mutex
}

func newKeys(ctx context.Context, client *txnsubmit.Client, perConcern int) (*keys, error) {
	k := &keys{client: client, spots: map[string][]*spot{}, conditional: map[int64]bool{}}
	k.renew(&k.lazy, listB, lazyPrefix)
	k.renew(&k.ranged, element, "range")
	for _, c := range concerns {
		for i := range perConcern {
			s := &spot{object: isolation.Object{Concern: c, Key: fmt.Sprintf("k%d-0", i)}}
			if err := k.create(ctx, s.object); err != nil {
				return nil, err
			}
			k.spots[c] = append(k.spots[c], s)
		}
	}
	return k, nil
}

// renew replaces a list that need not be created. The caller must hold k.mu, unless k is new.
func (k *keys) renew(s *spot, concern, prefix string) {
	s.writes, s.version = 0, s.version+1
	s.object = isolation.Object{Concern: concern, Key: fmt.Sprint(prefix, s.version)}
	k.all = append(k.all, s.object)
}

// create creates an instance, retrying until it exists or ctx is done.
func (k *keys) create(ctx context.Context, o isolation.Object) error {
	for {
		once, cancel := context.WithTimeout(ctx, 5*time.Second)
		_, err := txn.Do(once, k.client, create(o))
		cancel()
		if err == nil || txn.CodeOf(err) == errcode.AlreadyExists {
			k.mu.Lock()
			defer k.mu.Unlock()
			k.all = append(k.all, o)
			return nil
		}
		if ctx.Err() != nil {
			return fmt.Errorf("create %v: %w", o, err)
		}
	}
}

// pick returns the spot of a random hot instance of a Concern. Spots with a lower index are more
// likely.
func (k *keys) pick(rng *rand.Rand, concern string) *spot {
	s := k.spots[concern]
	return s[min(rng.IntN(len(s)), rng.IntN(len(s)))]
}

func (k *keys) object(s *spot) isolation.Object {
	k.mu.Lock()
	defer k.mu.Unlock()
	return s.object
}

// next returns a value for a step to write. No value is returned twice, so the checker can tell which write a read
// saw.
func (k *keys) next() int64 {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.value++
	return k.value
}

// markConditional records values that a program writes only for some results of its reads.
func (k *keys) markConditional(values []int64) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, v := range values {
		k.conditional[v] = true
	}
}

// wrote counts a write to an instance. After enough writes, it puts a new instance in the spot.
func (k *keys) wrote(ctx context.Context, written isolation.Object) error {
	k.mu.Lock()
	if written == k.lazy.object {
		k.lazy.writes++
		if k.lazy.writes >= perLazyKey {
			k.renew(&k.lazy, listB, lazyPrefix)
		}
	}
	if written == k.ranged.object {
		k.ranged.writes++
		if k.ranged.writes >= perRangedKey {
			k.renew(&k.ranged, element, "range")
		}
	}
	var s *spot
	if i := slices.IndexFunc(k.spots[written.Concern], func(s *spot) bool { return s.object == written }); i >= 0 {
		s = k.spots[written.Concern][i]
		s.writes++
	}
	enough := s != nil && s.writes >= perKey
	k.mu.Unlock()
	if !enough || !s.renewal.TryLock() {
		return nil
	}
	defer s.renewal.Unlock()
	var number int
	k.mu.Lock()
	o := s.object
	_, _ = fmt.Sscanf(o.Key, "k%d-", &number)
	o.Key = fmt.Sprintf("k%d-%d", number, s.version+1)
	k.mu.Unlock()
	if err := k.create(ctx, o); err != nil {
		return err
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	s.object, s.writes, s.version = o, 0, s.version+1
	return nil
}

// objects returns all instances, including replaced ones.
func (k *keys) objects() []isolation.Object {
	k.mu.Lock()
	defer k.mu.Unlock()
	return append([]isolation.Object(nil), k.all...)
}
