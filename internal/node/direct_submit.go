package node

import (
	"context"
	"errors"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/txnclient"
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
}

// take implements kafka.Owner.
func (s *submits) take(ctx context.Context, r kafka.Record) error {
	ctx, cancel := context.WithTimeout(ctx, submitWait)
	defer cancel()
	if p := s.node.processors.get(); p != nil {
		answers, err := p.Submit(ctx, s.node.presence.edge, r)
		if !errors.Is(err, kafka.ErrNotTaken) {
			for _, a := range answers {
				s.deliver(a)
			}
			return err
		}
	}
	g := s.node.gossip
	if g == nil || g.client == nil {
		return kafka.ErrNotTaken
	}
	owner, _, ok := g.cluster.Owner(r.Topic, r.Partition)
	if !ok || owner.Tunnel == "" || owner.ID == g.cluster.Self().ID {
		return kafka.ErrNotTaken
	}
	refused, err := g.client.Submit(ctx, owner.ID, SubmitRequest(s.node.presence.edge, r), s.deliver)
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

// SubmitRequest returns what another node is asked to take a record with.
func SubmitRequest(edge uint64, r kafka.Record) *edgev1.TunnelSubmitRequest {
	in := &edgev1.TunnelSubmitRequest{
		Topic: r.Topic, Partition: r.Partition, Key: r.Key, Value: r.Value, Writer: r.Writer, Number: r.Number, Edge: edge,
	}
	for _, h := range r.Headers {
		in.Headers = append(in.Headers, &rkcyv1.PackedHeader{Key: h.Key, Value: h.Value})
	}
	return in
}

// Submit implements tunnel.Handler: for this node's processor.
func (a asked) Submit(ctx context.Context, in *edgev1.TunnelSubmitRequest) (answers [][]byte, refused bool, err error) {
	p := a.node.processors.get()
	if p == nil || in.GetNumber() == 0 {
		return nil, true, nil
	}
	r := kafka.Record{
		Topic: in.GetTopic(), Partition: in.GetPartition(), Key: in.GetKey(), Value: in.GetValue(), Writer: in.GetWriter(), Number: in.GetNumber(),
	}
	for _, h := range in.GetHeaders() {
		r.Headers = append(r.Headers, kafka.Header{Key: h.GetKey(), Value: h.GetValue()})
	}
	answers, err = p.Submit(ctx, in.GetEdge(), r)
	if errors.Is(err, kafka.ErrNotTaken) {
		return nil, true, nil
	}
	return answers, false, err
}
