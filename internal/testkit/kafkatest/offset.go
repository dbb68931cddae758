package kafkatest

import (
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
)

// ResetOffset sets an offset of a group that has no members, and removes its metadata, as
// kafka-consumer-groups --reset-offsets does.
func ResetOffset(t testing.TB, cfg kafka.Config, group string, tp logrecord.TopicPartition, offset int64) {
	t.Helper()
	var m member
	g, err := kafka.NewGroup(cfg, kafka.GroupConfig{Group: group, Topics: []string{tp.Topic}}, &m)
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := g.Close(); err != nil {
			t.Error(err)
		}
	}()
	for end := time.Now().Add(2 * time.Minute); !m.assigned; {
		if _, err := g.Poll(t.Context(), 1, 50*time.Millisecond); err != nil || time.Now().After(end) {
			t.Fatalf("cannot join group %s: %v", group, err)
		}
	}
	if err := g.CommitOffsets(map[logrecord.TopicPartition]int64{tp: offset}); err != nil {
		t.Fatal(err)
	}
}

// member is a kafka.Listener that reads nothing.
type member struct{ assigned bool }

func (m *member) Assigned([]logrecord.TopicPartition)      { m.assigned = true }
func (m *member) Revoked([]logrecord.TopicPartition, bool) { m.assigned = false }

// NopListener is a kafka.Listener that ignores all events.
type NopListener struct{}

// Assigned implements kafka.Listener.
func (NopListener) Assigned([]logrecord.TopicPartition) {}

// Revoked implements kafka.Listener.
func (NopListener) Revoked([]logrecord.TopicPartition, bool) {}
