package registry

import (
	"log/slog"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestDeletionIsIgnoredOnceIndexIsInUse(t *testing.T) {
	for phase, want := range map[rkcyv1.IndexState_Phase]bool{
		rkcyv1.IndexState_PHASE_DECLARED: true, rkcyv1.IndexState_PHASE_BUILDING: false,
	} {
		index := []*rkcyv1.ConcernConfig{{Name: "x", IndexOf: "a", IndexAdded: true}}
		b := newStateBuilder(slog.New(slog.DiscardHandler))
		b.state.Current = &rkcyv1.PlatformVersion{Version: 1, Config: &rkcyv1.PlatformConfig{Concerns: index}}
		b.state.applyOperation(&rkcyv1.Operation{Action: ActionPause, Scope: &rkcyv1.PauseScope{Concern: "x"}})
		b.state.applyIndex(&rkcyv1.IndexState{Name: "x", Phase: phase})
		value, err := proto.Marshal(&rkcyv1.PlatformVersion{Version: 2, Config: &rkcyv1.PlatformConfig{DeletedIndexes: index}})
		if err != nil {
			t.Fatal(err)
		}
		b.add(logrecord.Record{Key: []byte(platformKey), Value: value})
		if deleted, resumed := b.state.Index("x") == nil, len(b.state.Pauses) == 0; deleted != want || resumed != want {
			t.Errorf("%v: deleted: %t, pause ended: %t; want %t", phase, deleted, resumed, want)
		}
	}
}
