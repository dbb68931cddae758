package kafka

import (
	"context"
	"errors"
	"runtime"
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
	// ownerRecords is how many records an owner gets at once. More share their cost in the log.
	ownerRecords = 32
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
	waiting []*letter
	// writer and number are those of the last record that an owner was asked to take.
	writer, number uint64
	paused         time.Time // until when no owner is asked
	// id and serial are those of the last record that went to the log without a number.
	id, serial uint64
}

type letter struct {
	Record
	report chan error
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
	w := &letter{r, make(chan error, 1)}
	l.waiting = append(l.waiting, w)
	if !l.busy {
		l.busy = true
		p.wg.Go(func() { p.drain(l) })
	}
	p.mu.Unlock()
	select {
	case err := <-w.report:
		return err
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
		letters := l.take()
		l.busy = len(letters) > 0
		p.mu.Unlock()
		if len(letters) == 0 {
			return
		}
		r := letters[0].Record
		if len(letters) > 1 {
			r.Key, r.Value, r.Headers = []byte(packKey), nil, nil
			for _, w := range letters {
				r.Value = appendPacked(r.Value, w.Key, w.Value, w.Headers)
			}
		}
		err := p.send(l, r, len(letters))
		for _, w := range letters {
			w.report <- err
		}
	}
}

// send gives a record, in which n share one, to its owner, or appends it. If nobody knows whether the
// owner has taken it, the log gets it with the same number, and whoever reads it drops what comes again.
func (p *Packer) send(l *lane, r Record, n int) error {
	ctx := context.Background() // for SendTimeout at most
	if p.owner != nil && n <= ownerRecords && len(r.Value) <= packBytes && time.Now().After(l.paused) {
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

// take returns as many letters as may share a record.
func (l *lane) take() []*letter {
	n := 0
	for load := (packLoad{}); n < len(l.waiting) && load.add(l.waiting[n].Key, l.waiting[n].Value); n++ {
	}
	letters := l.waiting[:n:n]
	if l.waiting = l.waiting[n:]; len(l.waiting) == 0 {
		l.waiting = nil
	}
	return letters
}

// Close waits up to 5 s for what is under way, and gives up the rest.
func (p *Packer) Close() {
	p.p.Close()
	p.wg.Wait()
}
