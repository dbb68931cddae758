package changehandler_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/flows/changehandler"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

type reader interface {
	Run(context.Context) error
	Status() (uint64, string, time.Time)
}

// runUntil runs a reader until a condition holds.
func (f *feed) runUntil(r reader, what string, ok func(failing string) bool) {
	f.Helper()
	ctx, cancel := context.WithCancel(f.Context())
	done := make(chan error, 1)
	go func() { done <- r.Run(ctx) }()
	defer func() {
		cancel()
		if err := <-done; err != nil {
			f.Error(err)
		}
	}()
	f.await(what, func() bool { _, failing, _ := r.Status(); return ok(failing) })
}

// A reader whose offset was lost or reset stops until an operator has set it and resumed the reader.
func TestLostOrResetOffsetIsRejected(t *testing.T) {
	t.Parallel()
	for name, open := range map[string]func(changehandler.Config) reader{
		"handler": func(cfg changehandler.Config) reader { return changehandler.New(cfg) },
		"publisher": func(cfg changehandler.Config) reader {
			return changehandler.NewPublisher(cfg, func(context.Context, *rkcyv1.Change) ([]logrecord.Record, error) { return nil, nil })
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFeed(t)
			cfg, tp := f.config(name), logrecord.TopicPartition{Topic: f.topic}
			reaches := func(want int64) {
				t.Helper()
				f.runUntil(open(cfg), "the offset is committed", func(string) bool { offset, _ := f.position(name); return offset == want })
			}
			refuses := func(cause string) {
				t.Helper()
				f.runUntil(open(cfg), "it reports that the offset "+cause, func(failing string) bool {
					return strings.Contains(failing, cause) && strings.Contains(failing, "resume --target "+name)
				})
			}
			f.write("a 1", "a 2")
			reaches(2)
			f.write("a 3")
			f.await("the group is deleted", func() bool { return f.admin.DeleteGroups(t.Context(), []string{cfg.Group}) == nil })
			refuses("has expired or was deleted")
			kafkatest.ResetOffset(t, f.log, cfg.Group, tp, 2)
			refuses("was reset to 2")

			resume := &rkcyv1.Operation{Id: "resume", Action: registry.ActionResume, Scope: &rkcyv1.PauseScope{Target: name, Partition: -1}}
			if _, err := registry.Announce(t.Context(), f.log, f.names(), resume); err != nil {
				t.Fatal(err)
			}
			reaches(3)
			if name == "handler" {
				f.gets("a 1", "a 2", "a 3")
			}
			kafkatest.ResetOffset(t, f.log, cfg.Group, tp, 0)
			refuses("was reset to 0") // resuming the reader permits only one start from a reset offset
		})
	}
}
