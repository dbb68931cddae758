package faults

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	forumv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/forum/proto/forum/v1"
)

const (
	bystandersOrg = "acme"
	// promptPercent of the changes of the bystander's article must reach her live query within promptUpdate.
	promptPercent, promptUpdate = 80, time.Second
)

// watchForum implements besieged.watch. Staff keep editing the busy article and the bystander's, which she follows with a
// live query. She has another one that depends on her membership. Neither may end.
func (b *besieged) watchForum(ctx context.Context, t *testing.T, running *sync.WaitGroup) (another func()) {
	user, err := b.connectAs(bystander)
	noError(t, err)
	t.Cleanup(user.Close)
	follow := func(q *forumv1.Question, each func(*forumv1.Answer)) {
		stream, err := edgev1.NewPushServiceClient(user).SubscribeQuery(ctx, liveQuestion(q))
		if err == nil {
			err = nextAnswer(stream, each)
		}
		if err != nil {
			t.Errorf("the bystander cannot open a live query: %v", err)
			return
		}
		running.Go(func() {
			var err error
			for err == nil {
				err = nextAnswer(stream, each)
			}
			if ctx.Err() == nil {
				t.Errorf("the bystander's live query {%v} has ended: %v", q, err)
			}
		})
	}
	delays := &updateDelays{edited: map[int64]time.Time{}, shown: map[int64]time.Time{}}
	follow(&forumv1.Question{Show: []string{bystander}}, func(a *forumv1.Answer) { delays.show(a.GetArticles()[0].GetStamp()) })
	follow(&forumv1.Question{Orgs: []string{bystandersOrg}}, func(a *forumv1.Answer) {
		if len(a.GetOrgs()) != 1 {
			t.Errorf("the bystander belongs to %v", a.GetOrgs())
		}
	})

	// The edits do not wait for their updates, or a long delay would count only once.
	edit := func(id string, interval time.Duration, edited func(stamp int64)) {
		for tags := int32(0); supervise.Sleep(ctx, interval) == nil; tags++ { // a result that grows needs more memory
			article, err := forumv1.NewForumClient(b.staff).Edit(t.Context(), &forumv1.EditRequest{Id: id, Tags: tags % 100})
			if err != nil {
				t.Errorf("staff cannot edit an article: %v", err)
				return
			}
			edited(article.GetStamp())
		}
	}
	running.Go(func() { edit(busyArticle, 100*time.Millisecond, func(int64) {}) })
	running.Go(func() { edit(bystander, 250*time.Millisecond, delays.edit) })
	others := measureOthers()
	running.Go(func() {
		<-ctx.Done()
		// A worker measures a run by the clock. If other programs interrupt it, a small query can pass for a large one.
		t.Logf("other programs have taken %d%% of the CPU time; above %d%%, updates are likely to be late", others(), busyPercent)
		delays.check(t)
	})
	return func() {
		follow(&forumv1.Question{Show: []string{bystander}, Text: randomText(2000)}, func(*forumv1.Answer) {})
	}
}

// nextAnswer reads an event, and calls each unless it is a heartbeat.
func nextAnswer(stream grpc.ServerStreamingClient[edgev1.QueryEvent], each func(*forumv1.Answer)) error {
	event, err := stream.Recv()
	switch {
	case err != nil || event.GetHeartbeat():
		return err
	case event.GetError() != nil:
		return status.ErrorProto(event.GetError())
	}
	answer := &forumv1.Answer{}
	if err := event.GetResponse().UnmarshalTo(answer); err != nil {
		return err
	}
	each(answer)
	return nil
}

// updateDelays measures the time from the response of each edit to the first event that includes it.
type updateDelays struct {
	mu sync.Mutex
	// edited and shown are indexed by the article's stamp.
	edited, shown map[int64]time.Time
	latest        int64
}

func (d *updateDelays) edit(stamp int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.edited[stamp] = time.Now()
}

func (d *updateDelays) show(stamp int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for d.latest < stamp {
		d.latest++
		d.shown[d.latest] = time.Now()
	}
}

func (d *updateDelays) check(t *testing.T) {
	d.mu.Lock()
	defer d.mu.Unlock()
	var delays []time.Duration
	for stamp, edited := range d.edited {
		if shown, ok := d.shown[stamp]; ok {
			delays = append(delays, max(shown.Sub(edited), 0))
		} else if waited := time.Since(edited); waited > promptUpdate { // otherwise it might still have come in time
			delays = append(delays, waited)
		}
	}
	if len(delays) == 0 {
		t.Error("the bystander's article has not been edited")
		return
	}
	slices.Sort(delays)
	usual := delays[len(delays)*promptPercent/100].Round(time.Millisecond)
	t.Logf("%d%% of the bystander's %d updates took at most %v, and the slowest %v",
		promptPercent, len(delays), usual, delays[len(delays)-1].Round(time.Millisecond))
	if usual > promptUpdate {
		t.Errorf("the bystander's live query is usually more than %v late", promptUpdate)
	}
}
