package submit

import (
	"context"
	"errors"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/edge/cluster"
	"github.com/rocketcycle/rocketcycle/internal/edge/tunnel"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// directTimeout is how long a partition's owner may take to commit a first visit that was sent to it directly.
// After that, the edge also writes the visit's record to the process topic.
const directTimeout = time.Second

// Owners gives access to the processors that own partitions.
type Owners struct {
	// Local submits records to the local processor.
	Local Processor
	// Peers finds and calls the other nodes.
	Peers Peers
}

// A Processor processes first visits for an edge. Once they are committed, it returns the serialized
// responses. It returns kafka.ErrNotTaken if the record was not accepted and never will be.
type Processor func(ctx context.Context, edge uint64, r record.Record) (responses [][]byte, err error)

// Peers gives access to the other nodes of the cluster.
type Peers interface {
	// RemoteOwner returns the node that advertises a partition, unless it is the local node.
	RemoteOwner(topic string, partition int32) (owner cluster.Node, epoch int64, ok bool)
	// Tunnel returns the client for calls to other nodes, or nil without a tunnel.
	Tunnel() *tunnel.Client
}

// submitDirectly implements kafka.Owner. It offers a record to the local processor, and then to the
// node that advertises its partition.
func (s *Session) submitDirectly(ctx context.Context, r record.Record) error {
	ctx, cancel := context.WithTimeout(ctx, directTimeout)
	defer cancel()
	responses, err := s.cfg.Owners.Local(ctx, s.cfg.Client.EdgeID, r)
	for _, response := range responses {
		s.deliver(response)
	}
	if !errors.Is(err, kafka.ErrNotTaken) {
		return err
	}
	if s.remote == nil {
		return kafka.ErrNotTaken
	}
	owner, _, ok := s.cfg.Owners.Peers.RemoteOwner(r.Topic, r.Partition)
	if !ok || owner.Tunnel == "" {
		return kafka.ErrNotTaken
	}
	rejected, err := s.remote.Submit(owner.ID, ToTunnel(r))
	if rejected {
		return kafka.ErrNotTaken
	}
	return err
}

func (s *Session) deliver(response []byte) {
	if err := s.client.Deliver(response); err != nil {
		s.cfg.Logger.Warn("skipped an invalid response from a processor", "error", err)
	}
}

// ToTunnel converts a record for a Submit call through the tunnel.
func ToTunnel(r record.Record) *edgev1.TunnelRecord {
	out := &edgev1.TunnelRecord{Topic: r.Topic, Partition: r.Partition, Key: r.Key, Value: r.Value, Writer: r.Writer, Sequence: r.Sequence}
	for _, h := range r.Headers {
		out.Headers = append(out.Headers, &rkcyv1.RecordHeader{Key: h.Key, Value: h.Value})
	}
	return out
}

// FromTunnel converts the records of a Submit call back.
func FromTunnel(in []*edgev1.TunnelRecord) []record.Record {
	records := make([]record.Record, len(in))
	for i, r := range in {
		records[i] = record.Record{
			Topic: r.GetTopic(), Partition: r.GetPartition(), Key: r.GetKey(), Value: r.GetValue(), Writer: r.GetWriter(), Sequence: r.GetSequence(),
		}
		for _, h := range r.GetHeaders() {
			records[i].Headers = append(records[i].Headers, record.Header{Key: h.GetKey(), Value: h.GetValue()})
		}
	}
	return records
}
