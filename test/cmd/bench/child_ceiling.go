package main

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"os"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka" //nolint:depguard // the ceiling must not pay for our wrapper
	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/klauspost/compress/s2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
)

// The ceiling measures what a keyed trade has to cost with this project's libraries and handlers. It checks an
// idempotency key, runs the four command handlers on decoded copies, commits each batch with one Kafka record before
// responding, reads that log back, and writes the changed rows and a compressed block of requests and responses to
// PostgreSQL. It has no fencing, recovery, access rules or metrics, and any error ends its process.

type ceilingConfig struct {
	Bootstrap  string `json:"bootstrap"`
	DSN        string `json:"dsn"`
	Characters int    `json:"characters"`
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// rawCodec passes messages as bytes.
type rawCodec struct{}

func (rawCodec) Name() string                  { return "proto" }
func (rawCodec) Marshal(v any) ([]byte, error) { return v.([]byte), nil }
func (rawCodec) Unmarshal(b []byte, v any) error {
	*v.(*[]byte) = slices.Clone(b)
	return nil
}

// putField appends a length-prefixed field, and takeField removes one.
func putField(b, field []byte) []byte {
	return append(binary.AppendUvarint(b, uint64(len(field))), field...)
}
func takeField(b []byte) (field, rest []byte) {
	size, k := binary.Uvarint(b)
	return b[k : k+int(size)], b[k+int(size):]
}

// mailbox collects items while its reader is busy.
type mailbox[T any] struct {
	mu    sync.Mutex
	items []T
	wake  chan struct{}
}

func newMailbox[T any]() *mailbox[T] { return &mailbox[T]{wake: make(chan struct{}, 1)} }
func (m *mailbox[T]) add(items ...T) {
	m.mu.Lock()
	m.items = append(m.items, items...)
	m.mu.Unlock()
	select {
	case m.wake <- struct{}{}:
	default:
	}
}
func (m *mailbox[T]) drain() (items []T) {
	for len(items) == 0 {
		<-m.wake
		m.mu.Lock()
		items, m.items = m.items, nil
		m.mu.Unlock()
	}
	return items
}

type ceilingCall struct {
	key, request, response []byte
	trade                  rpgv1.TradeRequest
	done                   func(*ceilingCall)
}

type ceilingBatch struct {
	calls   []*ceilingCall
	changes map[string][]byte
}

// runCeiling serves trades in a child process, one per call and on a stream.
func runCeiling(ctx context.Context, cfg ceilingConfig) error {
	debug.SetGCPercent(400)
	topic := "ceiling-" + uuid.NewString()
	producer := must(kafka.NewProducer(&kafka.ConfigMap{"bootstrap.servers": cfg.Bootstrap, "enable.idempotence": true, "linger.ms": 0,
		"socket.nagle.disable": true, "go.delivery.report.fields": "none"}))
	must(must(kafka.NewAdminClientFromProducer(producer)).CreateTopics(ctx,
		[]kafka.TopicSpecification{{Topic: topic, NumPartitions: 1, ReplicationFactor: 1}}))
	db := must(pgx.Connect(ctx, cfg.DSN))
	must(db.Exec(ctx, `create table ceiling_character (id text primary key, gold bigint, faction bigint);
		create index on ceiling_character (gold desc);
		create table ceiling_ended (id bigserial primary key, block bytea);
		alter table ceiling_ended alter block set storage external`))
	cache := map[string][]byte{}
	for i := range cfg.Characters {
		cache[characterID(i)] = must(proto.Marshal(newCharacter(i, playerID(i))))
	}
	inbox, outbox := newMailbox[*ceilingCall](), newMailbox[ceilingBatch]()
	go ceilingExecute(cache, inbox, outbox)
	go ceilingCommit(producer, topic, outbox)
	go ceilingStore(ctx, db, cfg.Bootstrap, topic)

	submit := func(key, request []byte, done func(*ceilingCall)) *ceilingCall {
		c := &ceilingCall{key: key, request: request, done: done}
		must(0, proto.Unmarshal(request, &c.trade))
		return c
	}
	server := grpc.NewServer(grpc.ForceServerCodec(rawCodec{}), grpc.NumStreamWorkers(600),
		grpc.InitialWindowSize(1<<20), grpc.InitialConnWindowSize(1<<20))
	server.RegisterService(&grpc.ServiceDesc{
		ServiceName: "rpg.v1.RpgService",
		Methods: []grpc.MethodDesc{{MethodName: "Trade", Handler: func(
			_ any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor,
		) (any, error) {
			var request []byte
			if err := decode(&request); err != nil {
				return nil, err
			}
			done := make(chan *ceilingCall, 1)
			inbox.add(submit([]byte(metadata.ValueFromIncomingContext(ctx, "idempotency-key")[0]), request,
				func(c *ceilingCall) { done <- c }))
			return (<-done).response, nil
		}}},
		Streams: []grpc.StreamDesc{{
			StreamName: "Calls", ServerStreams: true, ClientStreams: true, Handler: func(_ any, s grpc.ServerStream) error {
				finished := newMailbox[*ceilingCall]()
				go func() {
					for {
						var frame []byte
						for _, c := range finished.drain() {
							frame = putField(putField(frame, c.key), c.response)
						}
						if s.SendMsg(frame) != nil {
							return
						}
					}
				}()
				done := func(c *ceilingCall) { finished.add(c) }
				for {
					var frame, key, request []byte
					if err := s.RecvMsg(&frame); err != nil {
						return err
					}
					var calls []*ceilingCall
					for len(frame) > 0 {
						key, frame = takeField(frame)
						request, frame = takeField(frame)
						calls = append(calls, submit(key, request, done))
					}
					inbox.add(calls...)
				}
			},
		}},
	}, nil)
	l, done := must(new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")), make(chan error, 1)
	go func() { done <- server.Serve(l) }()
	err := serveChild(os.Stdin, os.Stdout, nodeReady{GRPC: l.Addr().String()}, childHooks{})
	server.Stop()
	return errors.Join(err, <-done)
}

// ceilingExecute runs trades one at a time. It remembers the last one to two million responses.
func ceilingExecute(cache map[string][]byte, inbox *mailbox[*ceilingCall], outbox *mailbox[ceilingBatch]) {
	var handler logic.Character
	var env concern.Context
	recent, older := map[[16]byte][]byte{}, map[[16]byte][]byte{}
	for {
		b := ceilingBatch{calls: inbox.drain(), changes: map[string][]byte{}}
		for _, c := range b.calls {
			key := must(uuid.ParseBytes(c.key))
			c.response = recent[key]
			if c.response == nil {
				c.response = older[key]
			}
			if c.response != nil {
				continue
			}
			l, r := c.trade.Lhs, c.trade.Rhs
			lhs, rhs := &rpgv1.Character{}, &rpgv1.Character{}
			must(0, proto.Unmarshal(cache[l.CharacterId], lhs))
			must(0, proto.Unmarshal(cache[r.CharacterId], rhs))
			fromLhs := must(handler.DebitFunds(env, lhs, &rpgv1.Funds{Currency: l.Currency}))
			fromRhs := must(handler.DebitFunds(env, rhs, &rpgv1.Funds{Currency: r.Currency}))
			out := &rpgv1.TradeResponse{
				Lhs: must(handler.CreditFunds(env, lhs, fromRhs)), Rhs: must(handler.CreditFunds(env, rhs, fromLhs)),
			}
			for _, character := range []*rpgv1.Character{lhs, rhs} {
				value := must(proto.Marshal(character))
				cache[character.Id], b.changes[character.Id] = value, value
			}
			c.response = must(proto.Marshal(out))
			recent[key] = c.response
			if len(recent) > 1<<20 {
				recent, older = map[[16]byte][]byte{}, recent
			}
		}
		outbox.add(b)
	}
}

// ceilingCommit appends the waiting batches as one record, and then responds.
func ceilingCommit(producer *kafka.Producer, topic string, outbox *mailbox[ceilingBatch]) {
	acks := make(chan kafka.Event, 1)
	var ended, changes, record []byte
	for {
		batches := outbox.drain()
		ended, changes = ended[:0], changes[:0]
		for _, b := range batches {
			for _, c := range b.calls {
				ended = putField(putField(putField(ended, c.key), c.request), c.response)
			}
			for id, value := range b.changes {
				changes = putField(putField(changes, []byte(id)), value)
			}
		}
		record = append(putField(record[:0], ended), changes...)
		must(0, producer.Produce(&kafka.Message{TopicPartition: kafka.TopicPartition{Topic: &topic}, Value: record}, acks))
		must(0, (<-acks).(*kafka.Message).TopicPartition.Error)
		for _, b := range batches {
			for _, c := range b.calls {
				c.done(c)
			}
		}
	}
}

// ceilingStore reads the log, and applies it to the database five times a second.
func ceilingStore(ctx context.Context, db *pgx.Conn, brokers, topic string) {
	consumer := must(kafka.NewConsumer(&kafka.ConfigMap{"bootstrap.servers": brokers, "group.id": topic, "enable.auto.commit": false,
		"fetch.min.bytes": 1 << 20, "fetch.wait.max.ms": 100}))
	must(0, consumer.Assign([]kafka.TopicPartition{{Topic: &topic, Offset: kafka.OffsetBeginning}}))
	for {
		rows := map[string][]byte{}
		var block []byte
		for end := time.Now().Add(200 * time.Millisecond); time.Now().Before(end); {
			if m, ok := consumer.Poll(50).(*kafka.Message); ok {
				ended, changes := takeField(m.Value)
				block = append(block, ended...)
				for len(changes) > 0 {
					var id, value []byte
					id, changes = takeField(changes)
					value, changes = takeField(changes)
					rows[string(id)] = value
				}
			}
		}
		if len(rows) == 0 {
			continue
		}
		var ids []string
		var gold, faction []int64
		for id, value := range rows {
			var c rpgv1.Character
			must(0, proto.Unmarshal(value, &c))
			ids, gold, faction = append(ids, id), append(gold, c.Currency.Gold), append(faction, c.Currency.Faction_0)
		}
		var b pgx.Batch
		b.Queue(`insert into ceiling_character select * from unnest($1::text[], $2::bigint[], $3::bigint[])
			on conflict (id) do update set gold = excluded.gold, faction = excluded.faction`, ids, gold, faction)
		b.Queue(`insert into ceiling_ended (block) values ($1)`, s2.Encode(nil, block))
		must(0, db.SendBatch(ctx, &b).Close())
	}
}
