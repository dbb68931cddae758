package processor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// damagedDatabase is empty except for unreadable rows, whose keys begin with "bad".
type damagedDatabase struct {
	emptyDatabase
	// mixed is set once a single Load has requested both readable and unreadable keys.
	mixed *atomic.Bool
}

func (d damagedDatabase) LoadWithDeleted(
	_ context.Context, _ string, keys []string, _ logrecord.DeletedVersions,
) (map[string]*rkcyv1.Instance, error) {
	var errs []error
	for _, key := range keys {
		if strings.HasPrefix(key, "bad") {
			errs = append(errs, txn.Errorf(errcode.Internal, "row %q cannot be read", key).With(errdetail.Key, key))
		}
	}
	if len(errs) > 0 && len(errs) < len(keys) {
		d.mixed.Store(true)
	}
	return map[string]*rkcyv1.Instance{}, errors.Join(errs...)
}

func TestUnreadableRowFailsOnlyItsKey(t *testing.T) {
	r := newRig(t, 1)
	cfg, mixed := r.config(0), &atomic.Bool{}
	cfg.Loader = damagedDatabase{mixed: mixed}
	p, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	done := make(chan error, 1)
	go func() { done <- p.Run(ctx) }()
	defer func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	}()
	check := func(key string, err error) {
		switch bad := strings.HasPrefix(key, "bad"); {
		case bad && (txn.CodeOf(err) != errcode.Internal || txn.AsError(err).Details[errdetail.Key] != key),
			!bad && err != nil && txn.CodeOf(err) != errcode.NotFound:
			t.Errorf("%s: %v", key, err)
		}
	}
	for attempt := 0; !mixed.Load() && !t.Failed(); attempt++ {
		var wg sync.WaitGroup
		for i := range 20 {
			wg.Go(func() {
				key := fmt.Sprint([]string{"bad", "good"}[i%2], attempt, ".", i)
				_, err := txn.Do(ctx, r.client, listStep(txn.CommandRead, key))
				check(key, err)
			})
		}
		wg.Wait()
	}
	keys := []string{"bad", "good"}
	found, err := p.Read(ctx, Read{Concern: "list", Keys: slices.Clone(keys)})
	if err != nil {
		t.Fatal(err)
	}
	for i, key := range keys {
		check(key, found[i].Err)
	}
}

// blockingDatabase is empty, and does not respond to a load of the key "slow" until it is released.
type blockingDatabase struct {
	emptyDatabase
	blocked *atomic.Bool
	release chan struct{}
}

func (d blockingDatabase) LoadWithDeleted(
	ctx context.Context, _ string, keys []string, _ logrecord.DeletedVersions,
) (map[string]*rkcyv1.Instance, error) {
	if slices.Contains(keys, "slow") {
		d.blocked.Store(true)
		select {
		case <-d.release:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	return map[string]*rkcyv1.Instance{}, nil
}

func TestBlockedLoadDelaysOnlyItsTransaction(t *testing.T) {
	r := newRig(t, 1)
	db := blockingDatabase{blocked: &atomic.Bool{}, release: make(chan struct{})}
	p, _ := r.startWith(func(c *Config) { c.Loader, c.LoadTimeout = db, time.Hour })
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	do := func(command, key string) {
		if _, err := txn.Do(ctx, r.client, listStep(command, key)); err != nil {
			t.Errorf("%s of %s: %v", command, key, err)
		}
	}
	do(txn.CommandCreate, "cached")
	var slow sync.WaitGroup
	slow.Go(func() { do(txn.CommandCreate, "slow") })
	testkit.Until(t, "the load has started", db.blocked.Load)
	for range 10 {
		do("Append", "cached")
	}
	do(txn.CommandCreate, "uncached")
	close(db.release)
	slow.Wait()

	if _, err := p.Read(ctx, Read{Concern: "list", Keys: []string{"cached", "missing"}}); err != nil {
		t.Fatal(err)
	}
	testkit.Until(t, "three transactions and one direct read have each missed once", func() bool {
		c := p.Status().Stats.Cache
		return c.Misses == 4 && c.Loads == 4 && c.Hits == 11
	})
}
