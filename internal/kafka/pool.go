package kafka

import (
	"context"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// Pool lets the components of a process share the clients that are idle most of the time; see Config.Pool. Each client
// costs several threads, and a connection to every broker that it uses. A Pool opens a client for its first user and
// closes it after the last. The zero value is ready to use. It is safe for concurrent use.
type Pool struct {
	mu sync.Mutex
	// admin is the result of SharedAdmin, and admins the number of its users.
	admin  *Admin
	admins int
	// feed serves Reader.Follow, and feeds is the number of its users.
	feed  *feed
	feeds int
	// brokers is the comma-separated list of the brokers that a feed has seen, or nil.
	brokers atomic.Pointer[string]
	// fences tells all clients, including those that are not shared, when DisconnectFenced has seen a broker leave.
	fences broadcast
}

// tendedClient is a producer, a consumer or an admin client.
type tendedClient interface {
	saslClient
	metadataClient
}

// tend starts the background work that every client needs. Call stop before closing the client.
func (c Config) tend(client tendedClient) (stop func()) {
	stopRenewing := c.renewCredentials(client)
	if c.Pool == nil {
		return stopRenewing
	}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { refreshAfterFences(ctx, &c.Pool.fences, client) })
	return func() { cancel(); wg.Wait(); stopRenewing() }
}

// SharedAdmin returns the Admin of cfg.Pool, or a new one if there is no Pool. The caller closes it in either case.
// It is meant for components that run as long as their process. Its errors do not explain a failed authentication.
func SharedAdmin(cfg Config) (_ *Admin, err error) {
	p := cfg.Pool
	if p == nil {
		return NewAdmin(cfg)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.admins == 0 {
		p.admin, err = newQuietAdmin(cfg)
		if err != nil {
			return nil, err
		}
		p.admin.pool = p
	}
	p.admins++
	return p.admin, nil
}

// knownBrokers returns the bootstrap list for a client that is opened late, when the configured brokers may all be dead.
func (c Config) knownBrokers() string {
	if c.Pool == nil {
		return c.Bootstrap
	}
	known := c.Bootstrap
	if a, err := SharedAdmin(c); err == nil {
		known = a.knownBrokers(context.Background())
		a.Close()
	}
	if seen := c.Pool.brokers.Load(); seen != nil { // the admin may be new, or wait for a frozen broker
		known += "," + *seen
	}
	return known
}

// releaseAdmin reports whether the caller was the last user of the Admin.
func (p *Pool) releaseAdmin() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.admins--
	return p.admins == 0
}

// acquireFeed returns the feed. The caller must call releaseFeed unless there is an error.
func (p *Pool) acquireFeed(r *Reader) (*feed, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.feeds == 0 {
		// A new subscription waits for the fetch in progress, and a starting process makes several in a row.
		c, err := r.consumer(kafka.ConfigMap{"fetch.wait.max.ms": 100})
		if err != nil {
			return nil, err
		}
		ctx, stop := context.WithCancel(context.Background())
		f := &feed{cfg: r.cfg, c: c, stop: stop, partitions: map[logrecord.TopicPartition]*feedPartition{}}
		f.wg.Go(func() { f.run(ctx) })
		p.feed = f
	}
	p.feeds++
	return p.feed, nil
}

func (p *Pool) releaseFeed() {
	p.mu.Lock()
	p.feeds--
	f, last := p.feed, p.feeds == 0
	p.mu.Unlock()
	if last {
		f.stop()
		f.wg.Wait()
		f.cfg.closeConsumer(f.c)
	}
}

// follow passes the messages of a partition to fn, starting at the given offset. It returns when ctx is done or the
// feed cannot serve the caller, with the offset at which to continue.
func (p *Pool) follow(
	ctx context.Context, r *Reader, tp logrecord.TopicPartition, from int64, started func(), fn func(*kafka.Message),
) int64 {
	f, err := p.acquireFeed(r)
	if err != nil {
		return from
	}
	defer p.releaseFeed()
	lookUpLeaders(f.c, tp.Topic, briefLookup)
	s := f.subscribe(tp, from)
	defer f.unsubscribe(tp, s)
	started()
	for ctx.Err() == nil {
		select {
		case m, ok := <-s.messages:
			if !ok {
				return from
			}
			fn(m)
			from = int64(m.TopicPartition.Offset) + 1
		case <-ctx.Done():
		}
	}
	return from
}

// feedBacklog is the number of messages by which a subscriber may lag behind its feed.
const feedBacklog = 256

// feed follows partitions for several subscribers with one client. It never waits for a subscriber, and it does not
// handle errors. Instead it drops the subscribers concerned, which continue with clients of their own. So a busy or
// failing partition cannot hold up the others.
type feed struct {
	cfg  Config
	c    *consumer
	stop context.CancelFunc
	wg   sync.WaitGroup
	// askAt is the earliest time at which noteBrokers asks again.
	askAt time.Time

	// mu guards partitions. It is held from taking a message to passing it on, so that no message crosses a change of
	// its partition's position.
	mu         sync.Mutex
	partitions map[logrecord.TopicPartition]*feedPartition
}

// feedPartition is a partition that a feed reads.
type feedPartition struct {
	// next is the position of the client.
	next        int64
	subscribers map[*subscriber]bool
}

// subscriber is a user of a feed.
type subscriber struct {
	// from is the first offset that the subscriber lacks.
	from int64
	// messages is closed if the subscriber is dropped. The messages are shared, and must not be modified.
	messages chan *kafka.Message
}

func (f *feed) subscribe(tp logrecord.TopicPartition, from int64) *subscriber {
	f.mu.Lock()
	defer f.mu.Unlock()
	s := &subscriber{from: from, messages: make(chan *kafka.Message, feedBacklog)}
	p, assigned := f.partitions[tp]
	if !assigned {
		p = &feedPartition{subscribers: map[*subscriber]bool{}}
		f.partitions[tp] = p
	}
	p.subscribers[s] = true
	if assigned && from >= p.next {
		return s
	}
	// The partition is new, or the client has passed from and must go back. deliver then skips the records that the
	// other subscribers have.
	at := toKafkaPartitions([]logrecord.TopicPartition{tp})
	if assigned {
		_ = f.c.IncrementalUnassign(at) // if this fails, so does the next call
	}
	p.next, at[0].Offset = from, kafka.Offset(from)
	if f.c.IncrementalAssign(at) != nil {
		f.dropAll()
	}
	return s
}

func (f *feed) unsubscribe(tp logrecord.TopicPartition, s *subscriber) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.drop(tp, s)
}

// drop removes a subscriber, unless it is gone already. The caller holds f.mu.
func (f *feed) drop(tp logrecord.TopicPartition, s *subscriber) {
	p := f.partitions[tp]
	if p == nil || !p.subscribers[s] {
		return
	}
	close(s.messages)
	delete(p.subscribers, s)
	if len(p.subscribers) == 0 {
		delete(f.partitions, tp)
		_ = f.c.IncrementalUnassign(toKafkaPartitions([]logrecord.TopicPartition{tp})) // fails only if the partition was not assigned
	}
}

func (f *feed) dropAll() {
	for tp, p := range f.partitions {
		for s := range p.subscribers {
			f.drop(tp, s)
		}
	}
}

func (f *feed) run(ctx context.Context) {
	for ctx.Err() == nil {
		f.c.await(ctx, idleWait)
		f.mu.Lock()
		switch e := f.c.Poll(0).(type) {
		case *kafka.Message:
			f.noteBrokers()
			f.deliver(e)
		case kafka.Error:
			if e.IsFatal() || IsDenied(e) { // the event does not name the partition
				f.dropAll()
			}
			f.cfg.Logger.Debug("reader", "error", e)
		}
		f.mu.Unlock()
	}
}

// noteBrokers sets Pool.brokers, unless it is set. It is called when the client is known to be connected.
func (f *feed) noteBrokers() {
	if f.cfg.Pool.brokers.Load() != nil || time.Now().Before(f.askAt) {
		return
	}
	f.askAt = time.Now().Add(time.Minute)
	meta, err := f.c.GetMetadata(nil, false, 2000)
	if err != nil || len(meta.Brokers) == 0 {
		return
	}
	var addrs []string
	for _, b := range meta.Brokers {
		addrs = append(addrs, net.JoinHostPort(b.Host, strconv.Itoa(b.Port)))
	}
	f.cfg.Pool.brokers.Store(new(strings.Join(addrs, ",")))
}

func (f *feed) deliver(m *kafka.Message) {
	tp, at := logrecord.TopicPartition{Topic: *m.TopicPartition.Topic, Partition: m.TopicPartition.Partition},
		int64(m.TopicPartition.Offset)
	p := f.partitions[tp]
	if p == nil {
		return
	}
	rewound := at < p.next // the log was truncated or created again
	p.next = at + 1
	for s := range p.subscribers {
		if at < s.from && !rewound {
			continue
		}
		select {
		case s.messages <- m:
			s.from = at + 1
		default:
			f.drop(tp, s)
		}
	}
}
