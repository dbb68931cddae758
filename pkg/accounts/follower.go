package accounts

import (
	"context"
	"fmt"
	"sync"
	"time"

	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

const (
	pollInterval = time.Second
	// firstPollInterval applies until a poll has succeeded, because the edge accepts no token before.
	firstPollInterval = 100 * time.Millisecond
	pollTimeout       = 5 * time.Second
	// lateAfter is the time without a successful transaction after which an edge also uses the other paths.
	lateAfter = pollInterval * 3 / 2
	// staleAfter is the time without a current list after which an edge warns.
	staleAfter = 15 * time.Second
	// maxListSize is the most instances that one list returns.
	maxListSize = 1000
)

// pageReader returns a page of revocations, or nil if it does not exist.
type pageReader func(ctx context.Context, key string) (*pb.RevocationPage, error)

// lagging adapts a reader that may not have a page yet although the next one names it, because they are in different
// partitions. A poll would take that page for expired, and no later poll would go back to it.
func lagging(read pageReader) pageReader {
	return func(ctx context.Context, key string) (*pb.RevocationPage, error) {
		page, err := read(ctx, key)
		if page == nil && err == nil && key != latestPage {
			err = fmt.Errorf("page %s has not arrived yet", key)
		}
		return page, err
	}
}

// follower keeps an edge's copy of the revocations current.
//
// A token gives access to transactions, to direct reads and to the database, and each of them can work while the others
// do not. The follower therefore reads by all three. Entries are only ever added, so a path that lags does no harm.
type follower struct {
	host service.Host
	copy *revocations
	// ready is closed once the copy is loaded, or once that has taken so long that other edges will be no better off.
	ready       chan struct{}
	becomeReady func()
	markLoaded  func()

	mu sync.Mutex
	// complete is a page that has been read, like all before it.
	complete string
	// polled is the time of the latest poll in a transaction, and current that of the latest one from a processor.
	polled, current time.Time
}

func newFollower(host service.Host, list *revocations) *follower {
	f := &follower{host: host, copy: list, ready: make(chan struct{})}
	f.becomeReady = sync.OnceFunc(func() { close(f.ready) })
	f.markLoaded = sync.OnceFunc(func() { close(list.loaded) })
	return f
}

// run follows the list until ctx is done.
func (f *follower) run(ctx context.Context) {
	f.current = time.Now()
	f.polled = f.current.Add(pollTimeout) // the first poll may have a long chain to read, which three would read slower
	var paths sync.WaitGroup
	defer paths.Wait()
	if f.host.Reads != nil { // each path has a goroutine, because a broken one hangs until its timeout
		paths.Go(func() {
			f.whileLate(ctx, func() {
				if f.poll(ctx, lagging(f.readDirectly)) == nil {
					f.markCurrent()
				}
			})
		})
		// The database may lag, so it cannot show that the copy is current.
		paths.Go(func() { f.whileLate(ctx, func() { _ = f.poll(ctx, lagging(f.readDatabase)) }) })
	}
	f.followTransactions(ctx)
}

// followTransactions is the usual path. It also keeps the latest page in its processor's cache, so that a logout works
// without the database.
func (f *follower) followTransactions(ctx context.Context) {
	swept, warned := time.Now(), false
	for {
		err := f.poll(ctx, f.readInTransaction)
		if err == nil {
			f.mu.Lock()
			f.polled = time.Now()
			f.mu.Unlock()
			f.markCurrent()
		}
		stale := f.since(&f.current) > staleAfter && ctx.Err() == nil
		if stale && !warned {
			f.host.Logger.WarnContext(ctx, "accounts: this edge learns of logouts only from the database, if at all",
				"accepts_tokens", f.copy.isLoaded(), "error", err)
			f.becomeReady() // staff need an edge to repair the platform
		}
		if warned && err == nil {
			f.host.Logger.InfoContext(ctx, "accounts: this edge learns of logouts again")
		}
		warned = err != nil && (warned || stale)
		if time.Since(swept) > time.Minute {
			f.copy.dropExpired()
			swept = time.Now()
		}
		pause := pollInterval
		if !f.copy.isLoaded() && !warned {
			pause = firstPollInterval
		}
		if !sleep(ctx, pause) {
			return
		}
	}
}

// whileLate calls poll regularly whenever transactions are late, until ctx is done.
func (f *follower) whileLate(ctx context.Context, poll func()) {
	for sleep(ctx, pollInterval/2) {
		if f.since(&f.polled) > lateAfter {
			poll()
		}
	}
}

func (f *follower) markCurrent() {
	f.mu.Lock()
	f.current = time.Now()
	f.mu.Unlock()
	f.markLoaded()
	f.becomeReady()
}

func (f *follower) since(field *time.Time) time.Duration {
	f.mu.Lock()
	defer f.mu.Unlock()
	return time.Since(*field)
}

// sleep returns false if ctx is done first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// poll reads the latest page, and the pages that have been set aside since the last poll.
func (f *follower) poll(ctx context.Context, read pageReader) error {
	f.mu.Lock()
	complete := f.complete
	f.mu.Unlock()
	var listed map[string]*pb.RevocationPage
	newest := ""
	for n, key := 0, latestPage; ; n++ {
		// A long chain would take a round trip for each page. They never change, so the database's copies are as good.
		if n == 3 && f.host.Reads != nil {
			listed, _ = f.list(ctx, "") // the chain leads to any page that is missing
		}
		page := listed[key]
		if page == nil {
			limited, cancel := context.WithTimeout(ctx, pollTimeout)
			var err error
			page, err = read(limited, key)
			cancel()
			if err != nil {
				return err
			}
		}
		f.copy.add(page.GetEntries())
		key = page.GetPrevious()
		if n == 0 {
			newest = key
		}
		// A page is missing if nobody has logged out yet, or if it has just expired, and all earlier ones with it.
		if page == nil || key == complete || !page.GetPreviousExpires().AsTime().After(f.host.Now()) {
			break
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.complete = newest
	return nil
}

func (f *follower) readInTransaction(ctx context.Context, key string) (*pb.RevocationPage, error) {
	page, err := txn.Do(ctx, f.host.Runner, pb.RevocationPageRead(key))
	if txn.CodeOf(err) == errcode.NotFound {
		return nil, nil
	}
	return page, err
}

func (f *follower) readDirectly(ctx context.Context, key string) (*pb.RevocationPage, error) {
	out, err := f.host.Reads.Read(ctx, &edgev1.ReadRequest{Concern: pb.RevocationPageConcern, Keys: []string{key}})
	if err != nil {
		return nil, err
	}
	return pageOf(out.GetResults()[0])
}

func (f *follower) readDatabase(ctx context.Context, key string) (*pb.RevocationPage, error) {
	pages, err := f.list(ctx, fmt.Sprintf("id = %q", key))
	return pages[key], err
}

// list returns the pages in the database that match a filter, by key. After an error, it returns those that it has.
func (f *follower) list(ctx context.Context, filter string) (map[string]*pb.RevocationPage, error) {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	pages := map[string]*pb.RevocationPage{}
	in := &edgev1.ListRequest{Concern: pb.RevocationPageConcern, Filter: filter, PageSize: maxListSize}
	for {
		out, err := f.host.Reads.List(ctx, in)
		if err != nil {
			return pages, err
		}
		for _, result := range out.GetInstances() {
			page, err := pageOf(result)
			if err != nil {
				return pages, err
			}
			pages[result.GetKey()] = page
		}
		in.PageToken = out.GetNextPageToken()
		if in.GetPageToken() == "" {
			return pages, nil
		}
	}
}

func pageOf(result *edgev1.ReadResult) (*pb.RevocationPage, error) {
	if failure := result.GetError(); failure != nil {
		return nil, fmt.Errorf("reading page %s: %s", result.GetKey(), failure.GetMessage())
	}
	if result.GetInstance() == nil {
		return nil, nil
	}
	page := &pb.RevocationPage{}
	return page, result.GetInstance().UnmarshalTo(page)
}
