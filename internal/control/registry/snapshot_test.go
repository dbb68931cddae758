package registry

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestSnapshotFitsMessageLimit(t *testing.T) {
	s := &State{Current: &rkcyv1.PlatformVersion{Config: &rkcyv1.PlatformConfig{MaxMessageBytes: kafka.MinMessageBytes}}}
	for i := range int64(maxOperations) {
		s.Operations = append(s.Operations, &rkcyv1.Operation{TimeMs: i, Reason: strings.Repeat("x", 500)})
	}
	p := s.snapshot(time.Time{}, nil)
	if size, limit := proto.Size(p), kafka.PayloadBytes(kafka.MinMessageBytes); size > limit {
		t.Errorf("the snapshot has %d bytes, want at most %d", size, limit)
	}
	if ops := p.GetOperations(); len(ops) == 0 || ops[len(ops)-1].GetTimeMs() != maxOperations-1 {
		t.Error("the snapshot lacks the newest operation")
	}
}
