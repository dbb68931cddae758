package node

import (
	"context"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/edge/tunnel"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnclient"
	"github.com/rocketcycle/rocketcycle/internal/record"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// submitWait is how long an owner may take to commit what it is given. After it, the log has it, too.
const submitWait = time.Second

// submits gives the first visits of this node's edge to the processors that own their partitions, be
// they here or at another node. The log is for what nobody takes.
type submits struct {
	node   *Node
	client *txnclient.Client
	// others is nil without a tunnel.
	others *tunnel.Submitter
}

// take implements kafka.Owner.
func (s *submits) take(ctx context.Context, r record.Record) error {
	ctx, cancel := context.WithTimeout(ctx, submitWait)
	defer cancel()
	if p := s.node.processors.get(); p != nil {
		answers, refused, err := p.Submit(ctx, s.node.presence.edge, r)
		if err != nil || !refused[0] {
			for _, a := range answers {
				s.deliver(a)
			}
			return err
		}
	}
	g := s.node.gossip
	if s.others == nil {
		return kafka.ErrNotTaken
	}
	owner, _, ok := g.cluster.Owner(r.Topic, r.Partition)
	if !ok || owner.Tunnel == "" || owner.ID == g.cluster.Self().ID {
		return kafka.ErrNotTaken
	}
	refused, err := s.others.Submit(owner.ID, TunnelRecord(r))
	if refused {
		return kafka.ErrNotTaken
	}
	return err
}

func (s *submits) deliver(answer []byte) {
	if err := s.client.Deliver(answer); err != nil {
		s.node.cfg.Logger.Warn("an answer of another node was skipped", "error", err)
	}
}

// TunnelRecord returns a record as another node is asked to take it.
func TunnelRecord(r record.Record) *edgev1.TunnelRecord {
	in := &edgev1.TunnelRecord{Topic: r.Topic, Partition: r.Partition, Key: r.Key, Value: r.Value, Writer: r.Writer, Sequence: r.Sequence}
	for _, h := range r.Headers {
		in.Headers = append(in.Headers, &rkcyv1.RecordHeader{Key: h.Key, Value: h.Value})
	}
	return in
}

// Submit implements tunnel.Handler: for this node's processor.
func (a asked) Submit(ctx context.Context, in *edgev1.TunnelSubmitRequest) (answers [][]byte, refused []bool, err error) {
	p := a.node.processors.get()
	if p == nil {
		return nil, slices.Repeat([]bool{true}, len(in.GetRecords())), nil
	}
	records := make([]record.Record, len(in.GetRecords()))
	for i, r := range in.GetRecords() {
		records[i] = record.Record{
			Topic: r.GetTopic(), Partition: r.GetPartition(), Key: r.GetKey(), Value: r.GetValue(), Writer: r.GetWriter(), Sequence: r.GetSequence(),
		}
		for _, h := range r.GetHeaders() {
			records[i].Headers = append(records[i].Headers, record.Header{Key: h.GetKey(), Value: h.GetValue()})
		}
	}
	return p.Submit(ctx, in.GetEdge(), records...)
}
