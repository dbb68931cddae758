package processor

import (
	"errors"
	"sync/atomic"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/kafka/journal"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestUnrecordedReads(t *testing.T) {
	r := newRig(t, 1)
	p, stop := r.start(0)
	defer stop()
	if _, err := txn.Do(t.Context(), r.client, listStep(txn.CommandCreate, "k")); err != nil {
		t.Fatal(err)
	}
	asRead := func(command string) txn.Step {
		s := listStep(command, "k").Step
		s.Access = rkcyv1.Access_ACCESS_READ
		return s
	}
	var loseNext atomic.Bool
	r.owner.Store(new(func(requests txnstate.Requests) error {
		responses, declined, err := p.Submit(t.Context(), rigEdge, requests.Record())
		if err == nil && declined[0] {
			return txnstate.ErrNotTaken
		}
		if loseNext.Swap(false) {
			return err
		}
		for _, response := range responses {
			err = errors.Join(err, r.client.Deliver(response))
		}
		return err
	}))
	read := func() error {
		result, err := r.client.Run(t.Context(), asRead(txn.CommandRead))
		if err == nil && result.Version != 1 {
			t.Errorf("read version %d, want 1", result.Version)
		}
		return err
	}

	t.Run("a write that is submitted as a read is refused", func(t *testing.T) {
		if _, err := r.client.Run(t.Context(), asRead("Append")); txn.CodeOf(err) != errcode.FailedPrecondition {
			t.Error(err)
		}
	})
	t.Run("a lost response is asked for again", func(t *testing.T) {
		loseNext.Store(true)
		if err := read(); err != nil {
			t.Error(err)
		}
	})
	// The worker is still in the group and has its lease, so only its append can tell that it was deposed.
	for name, ask := range map[string]func() error{
		"read": read,
		"position request": func() error {
			_, err := r.client.Position(t.Context(), r.prefix+".list.process", 0)
			return err
		},
	} {
		t.Run("a sealed worker does not answer a "+name, func(t *testing.T) {
			sealed := r.sealLastWriter()
			if err := ask(); err != nil {
				t.Fatal(err)
			}
			if r.lastWriter() == sealed {
				t.Error("it was answered before the partition had been taken over")
			}
		})
	}
}

// lastWriter returns the writer that has last acquired the first journal.
func (r *rig) lastWriter() (writer uint64) {
	r.read(r.partitionsOf("journal")[0], func(record logrecord.Record) error {
		if kind, id := logrecord.ParseJournalKey(record.Key); kind == logrecord.JournalAcquire {
			writer = id
		}
		return nil
	})
	return writer
}

// sealLastWriter fences that writer, as its successor would, and returns it.
func (r *rig) sealLastWriter() uint64 {
	producer, err := kafka.NewProducer(r.cfg)
	if err != nil {
		r.t.Fatal(err)
	}
	defer producer.Close()
	writer, tp := r.lastWriter(), r.partitionsOf("journal")[0]
	if err := journal.Read(r.t.Context(), r.cfg, producer, tp, writer, 0, func([]byte) error { return nil }); err != nil {
		r.t.Fatal(err)
	}
	return writer
}
