package accounts

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	latestPage = "latest"
	// pageSize is the number of entries from which the latest page is set aside. Each logout writes that page.
	pageSize = 32
	// maxClockSkew is how long a revocation outlasts its tokens, for an edge whose clock is behind the processor's.
	maxClockSkew = time.Minute
)

// revoke adds entries to the list of revocations.
func revoke(tx txn.Tx, entries []*pb.Revocation) error {
	if len(entries) == 0 {
		return nil
	}
	pages := pb.RevocationPages(tx)
	page, err := pages.Ensure(&pb.RevocationPage{Id: latestPage}).Get()
	if err != nil {
		return err
	}
	page.Entries = slices.DeleteFunc(page.Entries, func(r *pb.Revocation) bool { return r.GetExpires().AsTime().Before(tx.Now()) })
	page.Entries = append(page.Entries, entries...)
	if len(page.GetEntries()) >= pageSize {
		expires := page.GetPreviousExpires().AsTime()
		for _, r := range page.GetEntries() {
			expires = later(expires, r.GetExpires().AsTime())
		}
		page.Id = tx.NewKey() // such a key is created without the database
		pages.Create(page)
		pages.ScheduleCall(page.GetId(), "", pb.RevocationPageDelete(page.GetId()).At(expires))
		page = &pb.RevocationPage{Id: latestPage, Previous: page.GetId(), PreviousExpires: timestamppb.New(expires)}
	}
	pages.Update(page, txn.AllFields)
	return nil
}

// revocations is an edge's copy of the list. It is safe for concurrent use.
type revocations struct {
	now func() time.Time
	// loaded is closed once the edge has read the whole list.
	loaded chan struct{}

	mu      sync.RWMutex
	expires map[string]time.Time // by login
}

func newRevocations(now func() time.Time) *revocations {
	return &revocations{now: now, loaded: make(chan struct{}), expires: map[string]time.Time{}}
}

// check returns an error if a login has ended, or if the edge cannot tell because it has just started.
func (r *revocations) check(ctx context.Context, login string) error {
	if !r.isLoaded() {
		ctx, cancel := context.WithTimeout(ctx, pollTimeout)
		defer cancel()
		select {
		case <-r.loaded:
		case <-ctx.Done():
			return txn.Errorf(errcode.Unavailable, "this edge has not yet learned which logins have ended; try again")
		}
	}
	r.mu.RLock()
	defer r.mu.RUnlock()
	if _, ended := r.expires[login]; ended {
		return txn.Errorf(errcode.Unauthenticated, "the login has ended")
	}
	return nil
}

func (r *revocations) isLoaded() bool {
	select {
	case <-r.loaded:
		return true
	default:
		return false
	}
}

func (r *revocations) add(entries []*pb.Revocation) {
	if len(entries) == 0 {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, e := range entries {
		r.expires[e.GetLogin()] = e.GetExpires().AsTime()
	}
}

func (r *revocations) dropExpired() {
	now := r.now()
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.expires, func(_ string, expires time.Time) bool { return expires.Before(now) })
}
