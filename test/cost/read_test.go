//go:build !race

package cost

import (
	"context"
	"crypto/rand"
	"flag"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
)

var views = flag.Int("views", 200, "number of times that each kind of read is repeated")

// The limits for one read by a single caller, whose append is shared with nobody.
const (
	maxViewBytes = 175
	// A query needs one empty append for each Concern that it waits for.
	emptyAppendBytes = 100
)

// A read appends a small record to the journal, whatever the size of its response, and nothing reaches the database.
func testReads(ctx context.Context, t *testing.T, r *rig) {
	const responseBytes, player = 10_000, "reader"
	article := randomText(responseBytes)
	_, err := r.game.CreatePlayer(ctx, &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: player, Username: player, LimitsId: article}})
	must(t, err)
	_, err = r.game.CreateCharacter(ctx, &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{
		Id: "r0", PlayerId: player, Fullname: player, Items: []*rpgv1.Item{{Id: "article", Description: article}},
	}})
	must(t, err)
	r.ask("query") // the database has the writes, and their outcome records

	wantLarge := func(m proto.Message, err error) {
		must(t, err)
		if proto.Size(m) < responseBytes {
			t.Fatalf("the response has only %d bytes", proto.Size(m))
		}
	}
	stored := func() (state string) {
		const query = "SELECT (SELECT count(*) FROM rkcy_outcome) || ' ' || (SELECT string_agg(xmin::text, ' ') FROM rkcy_position)"
		must(t, r.database.QueryRow(ctx, query).Scan(&state))
		return state
	}
	before := stored()
	for _, c := range []struct {
		name  string
		limit int64
		read  func()
	}{
		{"function", maxViewBytes, func() { wantLarge(r.game.ReadPlayer(ctx, &rpgv1.ReadPlayerRequest{Id: player})) }},
		// It waits for a load, so its response needs a second append, which is empty.
		{"function that fails", maxViewBytes + emptyAppendBytes, func() {
			if _, err := r.game.ReadPlayer(ctx, &rpgv1.ReadPlayerRequest{Id: "nobody"}); status.Code(err) != codes.NotFound {
				t.Fatal(err)
			}
		}},
		{"query of one Concern", emptyAppendBytes, func() { r.ask("query " + rpgv1.PlayerConcern) }},
		{"query of all Concerns", emptyAppendBytes * int64(len(platform("", "").GetConcerns())), func() { r.ask("query") }},
	} {
		n, p := int64(*views), r.produced
		total, journal, state := p.total.Load(), p.journal.Load(), p.state.Load()
		for range n {
			c.read()
		}
		total, journal, state = p.total.Load()-total, p.journal.Load()-journal, p.state.Load()-state
		t.Logf("%s: %d bytes to Kafka, of which %d to the journal and %d to the state topics", c.name, total/n, journal/n, state/n)
		// Checkpoints follow the clock, so their share depends on the machine's speed.
		if perRead := (total - state) / n; journal == 0 || perRead > c.limit {
			t.Errorf("%s: %d bytes to Kafka without the checkpoints, want at most %d", c.name, perRead, c.limit)
		}
	}
	r.ask("query")
	if after := stored(); after != before {
		t.Errorf("the reads have changed the database's outcome records or its position from %q to %q", before, after)
	}
}

// randomText returns a text that the brokers' compression cannot shrink much.
func randomText(size int) string {
	var text strings.Builder
	for text.Len() < size {
		text.WriteString(rand.Text())
	}
	return text.String()[:size]
}
