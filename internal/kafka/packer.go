package kafka

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/kafka/writerid"
)

// Owner takes a record without the log, where somebody who reads the partition does. Once it returns nil
// the record has its effect, and the log gets a copy of its visits. An error that is not ErrNotTaken says that it may
// have been taken or not.
type Owner func(ctx context.Context, r Record) error

// ErrNotTaken is of an Owner that has not taken a record, and will not.
var ErrNotTaken = errors.New("kafka: the record belongs into the log")

const (
	// ownerPause is how long the log is used after an owner has not answered.
	ownerPause = time.Second
	// laneLife is how long a lane writes under one number. Who reads it forgets that much later.
	laneLife = 12 * time.Hour
)

// Packer appends records as a Producer does. Those that are sent while another record
// of their partition is on its way wait for that, and then share one record of the log.
// So nobody waits for others while there is little to do, and what a record costs
// sinks as more come. Their order does not count. Safe for concurrent use.
//
// librdkafka would gather them as well, but its thread does nothing but look at the
// clock while records wait for others of an idempotent producer: whatever linger.ms is,
// rd_kafka_toppar_producer_serve asks to be called again at once.
type Packer struct {
	p     *Producer
	owner Owner

	mu    sync.Mutex
	lanes map[TopicPartition]*lane
	wg    sync.WaitGroup
}

// lane is what is sent to one partition, a record at a time.
type lane struct {
	busy    bool
	waiting []*parcel
	size    int // of the last one
	// writer and number are those of the last record that an owner was asked to take.
	writer, number uint64
	paused         time.Time // until when no owner is asked
	// id and serial are those of the last record that went to the log without a number.
	id, serial uint64
}

// parcel is a record that waits for its lane: one request, or a pack of several.
type parcel struct {
	Record
	load packLoad
	done chan struct{}
	err  error
}

// add puts a request into the last parcel, or into a new one if that is full, and returns it.
func (l *lane) add(r *Record) *parcel {
	if n := len(l.waiting); n > 0 && l.waiting[n-1].load.add(r.Key, r.Value) {
		w := l.waiting[n-1]
		if w.load.records == 2 {
			w.Value = appendPacked(make([]byte, 0, min(l.size+l.size/4, packBytes)), &w.Record)
			w.Key, w.Headers = []byte(packKey), nil
		}
		w.Value = appendPacked(w.Value, r)
		return w
	}
	w := &parcel{Record: *r, done: make(chan struct{})}
	w.load.add(r.Key, r.Value)
	l.waiting = append(l.waiting, w)
	return w
}

// NewPacker returns a Packer. It does not fail while the brokers are away. Records go to owner first,
// unless it is nil.
func NewPacker(cfg Config, owner Owner) (*Packer, error) {
	p, err := NewProducer(cfg)
	if err != nil {
		return nil, err
	}
	return &Packer{p: p, owner: owner, lanes: map[TopicPartition]*lane{}}, nil
}

// Send implements txnclient.Sender, as Producer.Send does.
func (p *Packer) Send(ctx context.Context, topic string, partition int32, key, value []byte) error {
	r := Record{Topic: topic, Partition: partition, Key: key, Value: value, Headers: traceHeaders(ctx)}
	if value == nil { // a pack cannot hold a tombstone
		return p.p.send(ctx, r)
	}
	tp := TopicPartition{topic, partition}
	p.mu.Lock()
	l := p.lanes[tp]
	if l == nil {
		l = &lane{}
		p.lanes[tp] = l
	}
	w := l.add(&r)
	if !l.busy {
		l.busy = true
		p.wg.Go(func() { p.drain(l) })
	}
	p.mu.Unlock()
	select {
	case <-w.done:
		return w.err
	case <-ctx.Done():
		return sendError(ctx, topic, ctx.Err())
	}
}

// drain sends what has come for a lane, until nothing is left.
func (p *Packer) drain(l *lane) {
	// Callers that are about to send, since they were answered together, say, go first.
	runtime.Gosched()
	for {
		p.mu.Lock()
		if l.busy = len(l.waiting) > 0; !l.busy {
			p.mu.Unlock()
			return
		}
		w := l.waiting[0]
		l.waiting, l.size = slices.Delete(l.waiting, 0, 1), len(w.Value)
		p.mu.Unlock()
		w.err = p.send(l, w.Record)
		close(w.done)
	}
}

// send gives a record to its owner, or appends it. If nobody knows whether the
// owner has taken it, the log gets it with the same number, and whoever reads it drops what comes again.
func (p *Packer) send(l *lane, r Record) error {
	ctx := context.Background() // for SendTimeout at most
	if p.owner != nil && len(r.Value) <= packBytes && time.Now().After(l.paused) {
		if time.Since(writerid.Time(l.writer)) > laneLife {
			l.writer, l.number = writerid.New(time.Now(), 1), 0
		}
		r.Writer, r.Number = l.writer, l.number+1
		err := p.owner(ctx, r)
		if errors.Is(err, ErrNotTaken) {
			return p.p.send(ctx, l.stamp(r))
		}
		if l.number++; err == nil {
			return nil
		}
		l.paused = time.Now().Add(ownerPause)
	} else {
		r = l.stamp(r)
	}
	err := p.p.send(ctx, r)
	if err != nil {
		l.writer = 0 // whoever reads later records would wait for this one
	}
	return err
}

// stamp gives a record that no owner has taken the next serial, in place of a number.
func (l *lane) stamp(r Record) Record {
	if time.Since(writerid.Time(l.id)) > laneLife {
		l.id = writerid.New(time.Now(), 1)
	}
	l.serial++
	r.Writer, r.Number, r.Lane, r.Serial = 0, 0, l.id, l.serial
	return r
}

// Close waits up to 5 s for what is under way, and gives up the rest.
func (p *Packer) Close() {
	p.p.Close()
	p.wg.Wait()
}
