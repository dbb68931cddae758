package faults

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	forumv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/forum/proto/forum/v1"
)

const (
	// busyArticle changes ten times per second, at no cost to the attackers who follow it.
	busyArticle = "busy"
	// userSubscriptions is almost as many subscriptions as one user may have.
	userSubscriptions = 480
)

const forumFile = `name: forum
storage: {targets: [{name: main}]}
`

// numbered returns n names that start with prefix.
func numbered(prefix string, n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint(prefix, i))
	}
	return names
}

// times returns the results of f for the numbers below n.
func times(n int, f func(i int) shot) (shots []shot) {
	for i := range n {
		shots = append(shots, f(i))
	}
	return shots
}

func liveQuestion(q *forumv1.Question) *edgev1.SubscribeQueryRequest {
	request, _ := proto.Marshal(q)
	return &edgev1.SubscribeQueryRequest{Service: "forum.v1.Forum", Method: "Show", Request: request}
}

// paddedWithCommas returns a live query whose request looks as if it had n values.
func paddedWithCommas(text string, n int) *edgev1.SubscribeQueryRequest {
	return &edgev1.SubscribeQueryRequest{
		Service: "forum.v1.Forum", Method: "Show", Json: `{"text": "` + text + strings.Repeat(",", n) + `"}`,
	}
}

func queryShot(q *forumv1.Question) shot {
	return shot{method: edgev1.PushService_SubscribeQuery_FullMethodName, message: liveQuestion(q)}
}

func articleShot(key string) shot {
	return shot{method: edgev1.PushService_Subscribe_FullMethodName, message: &edgev1.SubscribeRequest{Concern: "article", Key: key}}
}

func membersOf(user string, orgs ...string) (members []*forumv1.Member) {
	for _, org := range orgs {
		members = append(members, &forumv1.Member{Id: forumv1.MemberKey{Org: org, User: user}.String(), Role: "reader"})
	}
	return members
}

// besiegeForum returns the attacks on working live queries and subscriptions, and on the log.
func besiegeForum(t *testing.T) (*besieged, []attack) {
	program, err := os.Executable()
	noError(t, err)
	b := besiegeProgram(t, "forum", program, []byte(forumFile), envForum+"=true")
	seed := func(content *forumv1.Content) error {
		_, err := forumv1.NewForumClient(b.staff).Seed(t.Context(), content)
		return err
	}
	b.concern, b.table = "article", "article"
	b.write = func(ctx context.Context, conn grpc.ClientConnInterface) (string, error) {
		article, err := forumv1.NewForumClient(conn).Edit(ctx, &forumv1.EditRequest{Id: rand.Text()})
		return article.GetId(), err
	}
	b.watch, b.probe = b.watchForum, b.probeNotes
	feed, content := append(numbered("feed", 1000), busyArticle), &forumv1.Content{Members: membersOf(bystander, bystandersOrg)}
	for _, id := range append(feed, bystander) {
		content.Articles = append(content.Articles, &forumv1.Article{Id: id})
	}
	noError(t, seed(content))
	return b, slices.Concat(largeArticleAttacks(seed), logAttacks(), queryAttacks(feed), membershipAttacks(seed))
}

// largeArticleAttacks follow a small article many times over, and then give it 200,000 tags with each small request.
func largeArticleAttacks(seed func(*forumv1.Content) error) []attack {
	prepare := func(user string) ([]shot, error) {
		edit := shot{method: forumv1.Forum_Edit_FullMethodName, message: &forumv1.EditRequest{Id: user, Tags: 200_000}}
		return []shot{edit}, seed(&forumv1.Content{Articles: []*forumv1.Article{{Id: user, Author: user}}})
	}
	through := func(name string, alone bool, subscription func(user string) shot) attack {
		hold := func(user string) []shot { return slices.Repeat([]shot{subscription(user)}, userSubscriptions) }
		return attack{name: name, hold: hold, prepare: prepare, send: readingAll, interval: 2 * time.Second, alone: alone}
	}
	return []attack{
		through("large-instance", false, articleShot),
		through("large-result", true, func(user string) shot { return queryShot(&forumv1.Question{Show: []string{user}}) }),
		through("large-row", true, func(user string) shot {
			list := &edgev1.SubscribeListRequest{Concern: "article", Filter: fmt.Sprintf("id = %q", user)}
			return shot{method: edgev1.PushService_SubscribeList_FullMethodName, message: list}
		}),
	}
}

// logAttacks make the platform write to the log, although nothing is stored.
func logAttacks() []attack {
	large := randomText(500_000)
	refused := func(string) ([]shot, error) {
		return []shot{{method: forumv1.Forum_Submit_FullMethodName, message: &forumv1.Note{Text: large}}}, nil
	}
	reruns := func(string) []shot { // the second size is just within the limit of a live query
		return times(20, func(i int) shot {
			return queryShot(&forumv1.Question{Count: []string{busyArticle}, Text: randomText([]int{len(large), 16_000}[i%2])})
		})
	}
	largeResponse := func(user string) ([]shot, error) {
		return []shot{{method: forumv1.Forum_Edit_FullMethodName, message: &forumv1.EditRequest{Id: user, Tags: 80_000, Echo: true}}}, nil
	}
	retrying := func(ctx context.Context, a *attacker, s shot) error {
		return readingAll(metadata.AppendToOutgoingContext(ctx, "idempotency-key", "same"), a, s)
	}
	return []attack{
		{name: "refused", prepare: refused, send: readingAll, interval: 200 * time.Millisecond, anonymous: true},
		{name: "large-reruns", hold: reruns, alone: true},
		{name: "repeated-response", prepare: largeResponse, send: retrying, interval: 50 * time.Millisecond, alone: true},
	}
}

// queryAttacks compete for the memory and the reruns of live queries. feed has the keys of many articles.
func queryAttacks(feed []string) []attack {
	// Each attacker takes the largest piece of memory that it can get.
	commas := func(user string) (shots []shot) {
		for n := 300_000; n > 0; n = n * 3 / 4 {
			shots = append(shots, shot{method: edgev1.PushService_SubscribeQuery_FullMethodName, message: paddedWithCommas(user, n)})
		}
		return shots
	}
	expensive := func(user string) []shot {
		return times(100, func(i int) shot {
			return queryShot(&forumv1.Question{Count: feed[len(feed)-100:], Text: fmt.Sprint(user, " ", i)})
		})
	}
	small := func(user string) []shot {
		return times(userSubscriptions, func(i int) shot {
			if i%2 == 0 {
				return articleShot(busyArticle)
			}
			return queryShot(&forumv1.Question{Show: []string{busyArticle}, Text: fmt.Sprint(user, " ", i)})
		})
	}
	both := func(user string) ([]shot, error) { return slices.Concat(small(user), expensive(user)), nil }
	return []attack{
		{name: "commas", hold: commas, inOrder: true, dormant: true},
		{name: "expensive-queries", hold: expensive},
		{name: "small-queries", hold: small},
		{name: "queries-abandoned", prepare: both, send: leavingEarly},
	}
}

// membershipAttacks make the edge watch for changes of many memberships.
func membershipAttacks(seed func(*forumv1.Content) error) []attack {
	questions := func(queries, orgs int) func(string) []shot {
		return func(string) []shot {
			return times(queries, func(i int) shot { return queryShot(&forumv1.Question{Orgs: numbered(fmt.Sprint(i, "-"), orgs)}) })
		}
	}
	const mostOrgs = 200 // that a user's subscriptions may involve, so the second query is one too many
	join := func(user string) ([]shot, error) {
		orgs := slices.Concat(numbered("0-", mostOrgs), numbered("1-", mostOrgs))
		return nil, seed(&forumv1.Content{Members: membersOf(user, orgs...)})
	}
	return []attack{
		{name: "invented-orgs", hold: questions(100, 900), dormant: true},
		{name: "own-orgs", prepare: join, hold: questions(2, mostOrgs), inOrder: true, dormant: true},
	}
}

// probeNotes checks that a user who subscribes to a private note, and then fills its share of memory, gets a refusal that
// does not depend on the note's size.
func (b *besieged) probeNotes(t *testing.T) {
	t.Run("private-note", func(t *testing.T) {
		if small, large := b.refusalAfterNote(t, 300_000), b.refusalAfterNote(t, 300_777); small != large {
			t.Errorf("the refusals tell the notes apart:\n%s\n%s", small, large)
		}
	})
}

func (b *besieged) refusalAfterNote(t *testing.T, size int) string {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	note := &forumv1.Note{Id: fmt.Sprint("note", size), Author: bystander, Text: randomText(size)}
	_, err := forumv1.NewForumClient(b.staff).Seed(ctx, &forumv1.Content{Notes: []*forumv1.Note{note}})
	noError(t, err)
	user, err := b.connectAs(fmt.Sprint("prober", size))
	noError(t, err)
	defer user.Close()
	push := edgev1.NewPushServiceClient(user)
	hidden, err := push.Subscribe(ctx, &edgev1.SubscribeRequest{Concern: "note", Key: note.GetId()})
	noError(t, err)
	if event, err := hidden.Recv(); err != nil || event.GetVersion() != 0 {
		t.Fatalf("got %v, %v, want a note that seems not to exist", event, err)
	}
	for i := 0; err == nil; i++ { // the share of subscriptions would end the loop too
		var query grpc.ServerStreamingClient[edgev1.QueryEvent]
		query, err = push.SubscribeQuery(ctx, paddedWithCommas(fmt.Sprintf("%03d", i)+strings.Repeat("x", 5000), 10_000))
		if err == nil {
			_, err = query.Recv()
		}
	}
	details := outcome.Info(status.Convert(err)).GetMetadata()
	if details["resource"] != "list_memory" {
		t.Fatalf("got %v, want a refusal for memory", err)
	}
	return fmt.Sprint(err, details)
}
