package accounts

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// pageStore serves the list of revocations by three paths. Each takes 20 ms, or hangs while it is not up.
type pageStore struct {
	transactions, direct, database atomic.Bool

	pages sync.Map
}

func (s *pageStore) follow(t *testing.T) *follower {
	host := service.Host{Runner: s, Reads: s, Now: time.Now, Logger: slog.New(slog.DiscardHandler)}
	f := newFollower(host, newRevocations(time.Now))
	go f.run(t.Context())
	return f
}

// revoke sets the latest page aside, and begins another with one login.
func (s *pageStore) revoke(login string) {
	expires := timestamppb.New(time.Now().Add(time.Hour))
	page := &pb.RevocationPage{Entries: []*pb.Revocation{{Login: login, Expires: expires}}}
	if full, ok := s.pages.Load(latestPage); ok {
		page.Previous = "before " + login
		page.PreviousExpires = expires
		s.pages.Store(page.GetPrevious(), full)
	}
	s.pages.Store(latestPage, page)
}

func travel(ctx context.Context, up *atomic.Bool) error {
	if up.Load() {
		sleep(ctx, 20*time.Millisecond)
		return nil
	}
	<-ctx.Done()
	return ctx.Err()
}

func (s *pageStore) result(key string) *edgev1.ReadResult {
	result := &edgev1.ReadResult{Key: key}
	if page, ok := s.pages.Load(key); ok {
		result.Instance, _ = anypb.New(page.(proto.Message))
	}
	return result
}

func (s *pageStore) Run(ctx context.Context, step txn.Step) (*txn.Result, error) {
	if err := travel(ctx, &s.transactions); err != nil {
		return nil, err
	}
	if page := s.result(step.Key).GetInstance(); page != nil {
		return &txn.Result{Value: page.GetValue()}, nil
	}
	return nil, txn.Errorf(errcode.NotFound, "no such page")
}

func (s *pageStore) Read(ctx context.Context, in *edgev1.ReadRequest) (*edgev1.ReadResponse, error) {
	err := travel(ctx, &s.direct)
	return &edgev1.ReadResponse{Results: []*edgev1.ReadResult{s.result(in.GetKeys()[0])}}, err
}

func (s *pageStore) List(ctx context.Context, in *edgev1.ListRequest) (*edgev1.ListResponse, error) {
	err := travel(ctx, &s.database)
	out := &edgev1.ListResponse{}
	for key := range s.pages.Range {
		if in.GetFilter() == "" || strings.HasSuffix(in.GetFilter(), fmt.Sprintf("%q", key)) {
			out.Instances = append(out.Instances, s.result(key.(string)))
		}
	}
	return out, err
}

func wantVerdict(t *testing.T, f *follower, login string, code errcode.Code) {
	t.Helper()
	if err := f.copy.check(t.Context(), login); txn.CodeOf(err) != code {
		t.Errorf("login %q: got %v, want %v", login, err, code)
	}
}

func TestEdgeLearnsOfLogoutsByAnyPathThatWorks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &pageStore{}
		s.transactions.Store(true)
		f := s.follow(t)
		<-f.ready
		s.transactions.Store(false)
		for name, path := range map[string]*atomic.Bool{"direct": &s.direct, "database": &s.database} {
			path.Store(true)
			time.Sleep(time.Minute)
			s.revoke(name + " 1")
			s.revoke(name + " 2")
			time.Sleep(time.Second)
			wantVerdict(t, f, name+" 1", errcode.Unauthenticated)
			wantVerdict(t, f, name+" 2", errcode.Unauthenticated)
			path.Store(false)
		}
		time.Sleep(5 * time.Minute) // without any path, the edge goes on with what it has
		wantVerdict(t, f, "valid", 0)
		wantVerdict(t, f, "direct 1", errcode.Unauthenticated)
		time.Sleep(time.Hour)
		wantVerdict(t, f, "direct 1", 0) // its tokens have expired
	})
}

// Pages are in different partitions, so the latest one can reach the database before the one that it names.
func TestEdgeDoesNotSkipAPageThatIsLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &pageStore{}
		s.transactions.Store(true)
		f := s.follow(t)
		<-f.ready
		for name, path := range map[string]*atomic.Bool{"direct": &s.direct, "database": &s.database} {
			s.transactions.Store(false)
			time.Sleep(time.Minute)
			s.revoke(name + " 1")
			s.revoke(name + " 2")
			late, _ := s.pages.LoadAndDelete("before " + name + " 2")
			path.Store(true)
			time.Sleep(time.Minute)
			wantVerdict(t, f, name+" 2", errcode.Unauthenticated)
			s.pages.Store("before "+name+" 2", late)
			s.transactions.Store(true)
			time.Sleep(time.Minute)
			wantVerdict(t, f, name+" 1", errcode.Unauthenticated)
			path.Store(false)
		}
	})
}

func TestStartingEdgeReadsALongListQuickly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &pageStore{}
		for n := range 1000 {
			s.revoke(fmt.Sprint(n))
		}
		s.transactions.Store(true)
		s.database.Store(true)
		began := time.Now()
		f := s.follow(t)
		<-f.ready
		if took := time.Since(began); took > time.Second || !f.copy.isLoaded() {
			t.Errorf("the edge is ready after %v; loaded: %t", took, f.copy.isLoaded())
		}
		for n := range 1000 {
			wantVerdict(t, f, fmt.Sprint(n), errcode.Unauthenticated)
		}
	})
}

func TestStartingEdgeDoesNotTrustTheDatabaseAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &pageStore{}
		s.database.Store(true)
		began := time.Now()
		f := s.follow(t)
		<-f.ready
		if took := time.Since(began); took < staleAfter {
			t.Errorf("without a processor, the edge is ready after %v", took)
		}
		wantVerdict(t, f, "valid", errcode.Unavailable)
		s.direct.Store(true)
		time.Sleep(2 * pollTimeout)
		wantVerdict(t, f, "valid", 0)
	})
}
