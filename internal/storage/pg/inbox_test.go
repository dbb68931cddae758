package pg

import (
	"context"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/storage/sink"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
)

func TestInboxRecordsResponsesThatContainNUL(t *testing.T) {
	target := ready(t, storagetest.Mappings(storagetest.NewKind()))
	execute(t, target.cfg.DSN, `INSERT INTO rkcy_inbox (concern, key, command) VALUES ('first', 'a', 'read'), ('first', 'b', 'read')`)
	_, err := target.Serve(t.Context(), func(_ context.Context, in []sink.InboxRequest) []sink.InboxResponse {
		return []sink.InboxResponse{
			{Number: in[0].Number, Code: "OK", Result: []byte(`{"text": "\u0000"}`)},
			{Number: in[1].Number, Code: "INVALID_ARGUMENT", Error: "a\x00"},
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	const want = "OK the result cannot be stored: the JSON contains a NUL character; INVALID_ARGUMENT a\uFFFD"
	if got := query[string](t, target, `SELECT string_agg(code || ' ' || error, '; ' ORDER BY number) FROM rkcy_inbox`); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
