package trigger

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestDeadLetterOfSourceFitsMessageLimit(t *testing.T) {
	const limit = kafka.MinMessageBytes
	for n, kept := range map[int]bool{txnlimit.InputBytes(limit): true, limit: false} {
		letter := &rkcyv1.DeadLetter{Key: make([]byte, limit), Value: make([]byte, n), Reason: strings.Repeat("€", limit)}
		shrink(letter, limit)
		value, err := proto.Marshal(letter)
		if size := len(letter.GetKey()) + len(value); err != nil || size > kafka.PayloadBytes(limit) {
			t.Errorf("the dead letter for a value of %d bytes has %d bytes, want at most %d (%v)", n, size, kafka.PayloadBytes(limit), err)
		}
		if (len(letter.GetValue()) == n) != kept || strings.Contains(letter.GetReason(), "omitted") == kept {
			t.Errorf("a value of %d bytes was reduced to %d; want it kept: %t", n, len(letter.GetValue()), kept)
		}
	}
}

func TestFinishedRecordsBehindARetriedOneAreForgotten(t *testing.T) {
	p := newPartition(kafka.Position{})
	began := time.UnixMilli(5000)
	for ; p.next < 1000; p.next++ {
		retried := p.next == 1 || p.next == 500
		at := began.Add(time.Duration(p.next) * time.Second)
		p.jobs = append(p.jobs, &job{Record: logrecord.Record{Offset: p.next}, firstAttempt: at, done: !retried})
	}
	for _, want := range []struct {
		offset, last int64
		jobs         int
	}{{1, 0, 4}, {500, 499, 2}, {1000, 999, 0}} {
		p.dropFinished()
		if at := p.position(); at.Offset != want.offset || p.last.offset != want.last || len(p.jobs) != want.jobs {
			t.Fatalf("position %v after record %d, with %d jobs; want %+v", at, p.last.offset, len(p.jobs), want)
		}
		if len(p.jobs) > 0 {
			p.jobs[0].done = true
		}
	}
}
