package access

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	officev1 "github.com/rocketcycle/rocketcycle/test/internal/apps/office/proto/office/v1"
)

// display is what a subscription of the Go client shows.
type display struct {
	text  atomic.Value
	stale atomic.Bool
}

// show runs a subscription until the test ends, and waits for its first value.
func show(t *testing.T, subscribe func(ctx context.Context, draw func(string)) error) *display {
	t.Helper()
	d := &display{}
	ctx := client.WithStaleHandler(t.Context(), func(cause error) { d.stale.Store(cause != nil) })
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() {
		if err := subscribe(ctx, func(text string) { d.text.Store(text) }); ctx.Err() == nil {
			t.Errorf("the subscription has ended: %v", err)
		}
	})
	testkit.Until(t, "the first value", func() bool { return d.text.Load() != nil })
	return d
}

func (d *display) await(t *testing.T, text string, stale bool) {
	t.Helper()
	testkit.Until(t, fmt.Sprintf("%q, stale: %t", text, stale), func() bool { return d.text.Load() == text && d.stale.Load() == stale })
}

func showAnswer(t *testing.T, c *client.Client, question string) *display {
	t.Helper()
	return show(t, func(ctx context.Context, draw func(string)) error {
		return client.SubscribeQuery(ctx, c, officev1.Office_Ask_FullMethodName, &officev1.Ref{Id: question},
			func(answer *officev1.Text, failure error) error {
				draw(answer.GetValue())
				return failure
			})
	})
}

// showCount shows the number of rows in a list of notes.
func showCount(t *testing.T, c *client.Client, text string, limit uint32) *display {
	t.Helper()
	in := &edgev1.SubscribeListRequest{Concern: "note", Filter: fmt.Sprintf("text = %q", text), Limit: limit}
	return show(t, func(ctx context.Context, draw func(string)) error {
		return c.SubscribeList(ctx, in, func(rows []*edgev1.ListRow) error {
			draw(fmt.Sprint(len(rows)))
			return nil
		})
	})
}

func TestLiveDataIsCurrent(t *testing.T) {
	w := start(t, platformtest.Config{Application: officeApplication(), Processors: 2, ActiveProcessors: 2, Partitions: 2}, "mallory")
	c, err := client.New(client.Config{
		Addrs: []string{w.Conn().Target()}, Token: func() (string, error) { return w.owner.token, nil }, Timeout: testkit.Timeout,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close) // after the subscriptions have ended
	note := func(id, text string) *officev1.Note {
		return &officev1.Note{Id: id, Owner: "alice", Tenant: "acme", Text: text}
	}

	// Their feeds must keep up with all the writes below, or they end up stale.
	bystanders := []*display{showCount(t, c, "nobody", 0), showAnswer(t, c, "count:nobody")}
	awaitBystanders := func(t *testing.T, stale bool) {
		t.Helper()
		for _, d := range bystanders {
			d.await(t, "0", stale)
		}
	}

	t.Run("subscriptions show a write after Sync, or if they follow it", func(t *testing.T) {
		const writes = 8
		list, query, unchanged := showCount(t, c, "own", 0), showAnswer(t, c, "count:own"), showCount(t, c, "other", 0)
		var waited time.Duration
		for i := range writes {
			if _, err := officev1.NewOfficeClient(c).CreateNote(t.Context(), note(fmt.Sprint("own", i), "own")); err != nil {
				t.Fatal(err)
			}
			want := fmt.Sprint(i + 1)
			if i%4 == 0 {
				if got := showCount(t, c, "own", 0).text.Load(); got != want {
					t.Fatalf("a new list has %s rows, want %s", got, want)
				}
			}
			began := time.Now()
			if err := c.Sync(t.Context()); err != nil {
				t.Fatal(err)
			}
			waited += time.Since(began)
			if list.text.Load() != want || query.text.Load() != want || unchanged.text.Load() != "0" {
				t.Fatalf("the list has %s rows and the query counts %s, want %s", list.text.Load(), query.text.Load(), want)
			}
		}
		t.Logf("Sync took %v on average", waited/writes)
	})
	t.Run("a query outlasts a panic", func(t *testing.T) {
		run(w, officev1.NoteCreate(note("vase", "whole")))
		d := showAnswer(t, c, "fragile:vase")
		run(w, officev1.NoteUpdate(note("vase", "panic"), "text"))
		d.await(t, "whole", true)
		run(w, officev1.NoteUpdate(note("vase", "mended"), "text"))
		d.await(t, "mended", false)
	})
	t.Run("a list can have more than 1,000 rows", func(t *testing.T) {
		var writes errgroup.Group
		writes.SetLimit(50)
		for i := range 1050 {
			writes.Go(func() error {
				_, err := txn.Do(t.Context(), w, officev1.NoteEnsure(note(fmt.Sprint("long", i), "long")))
				return err
			})
		}
		if err := writes.Wait(); err != nil {
			t.Fatal(err)
		}
		w.Idle()
		showCount(t, c, "long", 1020).await(t, "1020", false)
	})
	t.Run("data is stale without processors, and their next release refreshes a query", func(t *testing.T) {
		d := showAnswer(t, c, "release")
		time.Sleep(time.Second) // so that the run after the start of the feeds cannot take the place of a refresh
		awaitBystanders(t, false)
		w.Processors[0].Stop()
		w.Processors[1].Stop()
		awaitBystanders(t, true)
		next := release.Add(1)
		w.StartProcessor()
		awaitBystanders(t, false)
		d.await(t, fmt.Sprint(next), false)
	})
}
