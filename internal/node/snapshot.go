package node

import (
	"context"
	"fmt"
	"maps"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/changewire"
	"github.com/rocketcycle/rocketcycle/internal/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/registry"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// snapshotReaders is how many storage partitions are read at once for a snapshot.
const snapshotReaders = 4

// readerPool keeps the readers of one snapshot for the next: connecting costs more than reading.
type readerPool struct {
	mu     sync.Mutex
	idle   []*kafka.Reader
	closed bool
}

func (p *readerPool) get(log kafka.Config) (*kafka.Reader, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.idle) == 0 {
		return kafka.NewReader(log)
	}
	r := p.idle[0]
	p.idle = p.idle[1:]
	return r, nil
}

// put takes a reader back. One that has failed is not used again.
func (p *readerPool) put(r *kafka.Reader, failure error) {
	p.mu.Lock()
	keep := failure == nil && !p.closed && len(p.idle) < snapshotReaders
	if keep {
		p.idle = append(p.idle, r)
	}
	p.mu.Unlock()
	if !keep {
		r.Close()
	}
}

func (p *readerPool) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, r := range p.idle {
		r.Close()
	}
	p.idle, p.closed = nil, true
}

// serviceRunner is what services get: it runs transactions, and reads the database.
type serviceRunner struct {
	*lateRunner
	database *fresh
}

// Read implements postgres.Reader.
func (r serviceRunner) Read(ctx context.Context, seen storage.Seen, fn func(postgres.Tx) error) error {
	return r.database.read(ctx, seen, fn)
}

// read reads all tables.
func (f *fresh) read(ctx context.Context, seen storage.Seen, fn func(postgres.Tx) error) error {
	if f.target == nil {
		return errNoDatabase()
	}
	v, _, _ := f.node.moves.look()
	var names []string
	for _, c := range v.GetConfig().GetConcerns() {
		names = append(names, c.GetName())
	}
	switch seen {
	case storage.Eventual:
	case storage.Answered:
		var g errgroup.Group
		for _, name := range names {
			g.Go(func() error { return f.await(ctx, name, nil) })
		}
		if err := g.Wait(); err != nil {
			return err
		}
	case storage.Snapshot:
		router := registry.NewRouter(v.GetConfig())
		partitions := partitionsOf(router, names...)
		return f.target.Read(ctx, partitions, func(ctx context.Context, marks map[storage.Partition]kafka.Watermark) (map[string][]*rkcyv1.Change, error) {
			return f.node.tail(ctx, router, partitions, marks)
		}, fn)
	default:
		return txn.Errorf(txn.CodeInvalidArgument, "there is no storage.Seen %d", seen)
	}
	return f.target.Read(ctx, nil, nil, fn)
}

func errNoDatabase() error {
	return txn.Errorf(txn.CodeUnimplemented, "this edge does not know the address of the primary storage target; write it into the platform file")
}

// tail returns the changes before a cut that a database lacks: it was read before the cut was made,
// so it has nothing that lies behind.
func (n *Node) tail(ctx context.Context, router *registry.Router, partitions []storage.Partition, marks watermarks) (map[string][]*rkcyv1.Change, error) {
	if failpoint.Off(failpoint.SnapshotTail) {
		return nil, nil
	}
	client := n.runner.client.Load()
	if client == nil {
		return nil, errStarting()
	}
	cut, ends, err := makeCut(ctx, client, router, partitions)
	if err != nil {
		return nil, moved(err)
	}
	var mu sync.Mutex
	out := map[string][]*rkcyv1.Change{}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(snapshotReaders)
	for p, end := range ends {
		if end.GetChanges() <= marks[p].Number {
			continue
		}
		g.Go(func() error {
			changes, err := n.changes(ctx, kafka.TopicPartition{Topic: router.Names().StorageTopic(p.Concern), Partition: p.Partition}, marks[p], end.GetChanges(), cut)
			mu.Lock()
			defer mu.Unlock()
			out[p.Concern] = append(out[p.Concern], changes...)
			return err
		})
	}
	return out, g.Wait()
}

// makeCut returns a new cut, and positions that count all changes before it.
func makeCut(ctx context.Context, client *txn.Client, router *registry.Router, partitions []storage.Partition) (uint64, positions, error) {
	for {
		cut := client.NewCut()
		ends, err := ask(ctx, client, router, cut, partitions)
		if err != nil {
			return 0, nil, err
		}
		var held []storage.Partition
		latest := cut
		for p, end := range ends {
			latest = max(latest, end.GetCut())
			if end.GetHeld() {
				held = append(held, p)
			}
		}
		if latest > cut { // somebody else has made one meanwhile
			continue
		}
		// All commit markers from before the cut are in the log by now. Only holds wait for them.
		later, err := ask(ctx, client, router, 0, held)
		maps.Copy(ends, later)
		return cut, ends, err
	}
}

func moved(err error) error {
	if txn.CodeOf(err) == txn.CodeAborted {
		return txn.Errorf(txn.CodeUnavailable, "partitions are being changed; try again")
	}
	return err
}

// changes reads those of a storage partition from a watermark on to a number, if they lie before a cut.
func (n *Node) changes(ctx context.Context, tp kafka.TopicPartition, from kafka.Watermark, last, cut uint64) (out []*rkcyv1.Change, err error) {
	reader, err := n.readers.get(n.cfg.log())
	if err != nil {
		return nil, err
	}
	defer func() { n.readers.put(reader, err) }()
	var order kafka.Sequence
	order.Begin(from.Number)
	for next, number := from.Next, from.Number; number < last; {
		// Each change has a record, so the log gets at least that long.
		end := next + int64(last-number) //nolint:gosec // far below 2^63
		next, err = reader.ReadUntil(ctx, tp, next, end, func(r kafka.Record) error {
			if number >= last || !order.Take(&r) {
				return nil
			}
			number = r.Number
			c, err := changewire.Unmarshal(r.Value)
			if err != nil {
				return fmt.Errorf("%s[%d]@%d: %w", tp.Topic, tp.Partition, r.Offset, err)
			}
			if c.GetCut() < cut {
				out = append(out, c)
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return out, nil
}
