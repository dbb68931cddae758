package submit

import (
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/cluster"
	"github.com/rocketcycle/rocketcycle/internal/edge/tunnel"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// directTimeout is how long a partition's owner may take to commit a first visit that was sent to it directly.
// After that, the edge also writes the visit's record to the process topic. A local owner has that long to serve any request.
const directTimeout = time.Second

// Owners gives access to the processors that own partitions.
type Owners struct {
	// Local submits requests to the local processor.
	Local Processor
	// Peers finds and calls the other nodes.
	Peers Peers
}

// A Processor runs first visits for an edge, without blocking. It returns the indexes of the batches that it does not
// own. For each other batch, it calls done with the result that a txnsubmit.Owner reports and the replies. It
// gives up on a worker that serves no request within the timeout.
type Processor func(
	edge uint64, batches []txnstate.Requests, timeout time.Duration, done func(i int, replies []txnstate.Reply, err error),
) (foreign []int)

// Peers gives access to the other nodes of the cluster.
type Peers interface {
	// RemoteOwner returns the node that advertises a partition, unless it is the local node.
	RemoteOwner(topic string, partition int32) (owner cluster.Node, epoch int64, ok bool)
	// Tunnel returns the client for calls to other nodes, or nil without a tunnel.
	Tunnel() *tunnel.Client
}

// submitDirectly implements txnsubmit.Owner. It passes batches to the local processor, or else to the nodes that advertise
// their partitions.
func (s *Session) submitDirectly(batches []txnstate.Requests, done func(int, error)) {
	foreign := s.cfg.Owners.Local(s.cfg.Client.EdgeID, batches, directTimeout, func(i int, replies []txnstate.Reply, err error) {
		done(i, err)
		for _, reply := range replies {
			s.deliverReply(reply)
		}
	})
	if len(foreign) == 0 {
		return
	}
	byNode := map[string][]int{}
	for _, i := range foreign {
		if owner, _, ok := s.cfg.Owners.Peers.RemoteOwner(batches[i][0].Topic, batches[i][0].Partition); ok &&
			owner.Tunnel != "" && s.remote != nil {
			byNode[owner.ID] = append(byNode[owner.ID], i)
		} else {
			done(i, txnstate.ErrNotTaken)
		}
	}
	for id, indexes := range byNode {
		list := make([]*edgev1.TunnelRecord, len(indexes))
		for n, i := range indexes {
			list[n] = ToTunnel(batches[i].Record())
		}
		s.remote.Submit(id, list, func(n int, refused bool, err error) {
			if refused {
				err = txnstate.ErrNotTaken
			}
			done(indexes[n], err)
		})
	}
}

// DeliverOwn delivers a reply from the processor of this process if it is for this session, and reports whether it is.
func (s *Session) DeliverOwn(reply txnstate.Reply) bool {
	if reply.Edge != s.cfg.Client.EdgeID {
		return false
	}
	s.deliverReply(reply)
	return true
}

func (s *Session) deliver(response []byte) { s.deliverReply(txnstate.Reply{Value: response}) }

func (s *Session) deliverReply(reply txnstate.Reply) {
	if err := s.client.DeliverReply(reply); err != nil {
		s.cfg.Logger.Warn("skipped an invalid response from a processor", "error", err)
	}
}

// ToTunnel converts a record for a Submit call through the tunnel.
func ToTunnel(r logrecord.Record) *edgev1.TunnelRecord {
	out := &edgev1.TunnelRecord{Topic: r.Topic, Partition: r.Partition, Key: r.Key, Value: r.Value, Writer: r.Writer, Sequence: r.Sequence}
	for _, h := range r.Headers {
		out.Headers = append(out.Headers, &rkcyv1.RecordHeader{Key: h.Key, Value: h.Value})
	}
	return out
}

// FromTunnel converts the records of a Submit call back.
func FromTunnel(in []*edgev1.TunnelRecord) []logrecord.Record {
	records := make([]logrecord.Record, len(in))
	for i, r := range in {
		records[i] = logrecord.Record{
			Topic: r.GetTopic(), Partition: r.GetPartition(), Key: r.GetKey(), Value: r.GetValue(),
			Writer: r.GetWriter(), Sequence: r.GetSequence(),
		}
		for _, h := range r.GetHeaders() {
			records[i].Headers = append(records[i].Headers, logrecord.Header{Key: h.GetKey(), Value: h.GetValue()})
		}
	}
	return records
}
