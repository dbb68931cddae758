package node

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnclient"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// inboxInterval is how often the database is asked for commands while there are none, and
	// inboxWait how long one round waits for answers. The next one waits again.
	inboxInterval = 250 * time.Millisecond
	inboxWait     = time.Second
	// inboxAtOnce is how many transactions of the inbox run at once.
	inboxAtOnce = 100
)

// inbox runs what programs ask for in the table rkcy_inbox of the primary.
type inbox struct {
	node     *Node
	router   *topology.Router
	concerns map[string]concern.Definition
	client   *txnclient.Client // nil before the first command
}

// serveInbox serves the inbox of the primary, if the node writes to that.
func (n *Node) serveInbox(ctx context.Context, router *topology.Router) error {
	primary := n.cfg.Platform.Primary().GetName()
	if !slices.ContainsFunc(n.cfg.writtenTargets(), func(t *platformv1.Target) bool { return t.GetName() == primary }) {
		<-ctx.Done()
		return nil
	}
	select {
	case <-n.presence.announced:
	case <-ctx.Done():
		return nil
	}
	ctx, stop := context.WithCancel(txnctx.WithRequest(ctx, "inbox", ""))
	var parts sync.WaitGroup
	defer parts.Wait()
	defer stop()
	in := &inbox{node: n, router: router, concerns: map[string]concern.Definition{}}
	for _, c := range n.cfg.Application.Concerns {
		in.concerns[c.Definition.Name] = c.Definition
	}
	for ctx.Err() == nil {
		answered := 0
		if !n.presence.targetPaused(primary) {
			var err error
			answered, err = n.targets[primary].Serve(ctx, func(asking context.Context, asked []storage.Request) []storage.Answer {
				if err := in.open(ctx, &parts); err != nil {
					n.cfg.Logger.Warn("commands of the inbox wait", "error", err)
					return nil
				}
				return in.run(asking, asked)
			})
			if err != nil && ctx.Err() == nil {
				n.cfg.Logger.Debug("the inbox cannot be read", "error", err)
			}
		}
		if answered > 0 {
			continue
		}
		select {
		case <-ctx.Done():
		case <-time.After(inboxInterval):
		}
	}
	return nil
}

// open makes the client, which lives until parts end.
func (in *inbox) open(ctx context.Context, parts *sync.WaitGroup) error {
	n := in.node
	if in.client != nil {
		return nil
	}
	if n.cfg.Roles.Edge {
		if in.client = n.runner.client.Load(); in.client == nil {
			return errStarting()
		}
		return nil
	}
	producer, err := kafka.NewPacker(n.cfg.log(), nil)
	if err != nil {
		return err
	}
	slot := int32(n.presence.edge % uint64(in.router.Config().GetEdgeSlots())) //nolint:gosec // below the number of slots
	client, err := txnclient.New(txnclient.Config{Router: in.router, Sender: producer, ReplyPartition: slot, EdgeID: n.presence.edge, Logger: n.cfg.Logger, Now: n.cfg.Now})
	if err != nil {
		producer.Close()
		return err
	}
	following := make(chan struct{})
	answers := answers{
		cfg: &n.cfg, client: client, started: sync.OnceFunc(func() { close(following) }),
		at: record.TopicPartition{Topic: in.router.Names().ResponseTopic(), Partition: slot},
	}
	parts.Go(func() {
		defer producer.Close()
		defer client.Close()
		supervise.Run(ctx, n.cfg.Logger, "responses to the inbox", answers.follow)
	})
	select {
	case <-following:
		in.client = client
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// turn is a transaction that others wait for, since they are about the same instance.
type turn struct {
	ended   chan struct{}
	settled bool // its outcome is known
}

// run runs requests, those to the same instance one after the other.
func (in *inbox) run(ctx context.Context, asked []storage.Request) (answers []storage.Answer) {
	var order []string
	groups := map[string][]storage.Request{}
	for _, r := range asked {
		if groups[r.Transaction] == nil {
			order = append(order, r.Transaction)
		}
		groups[r.Transaction] = append(groups[r.Transaction], r)
	}
	var mu sync.Mutex
	var running sync.WaitGroup
	slots := make(chan struct{}, inboxAtOnce)
	enough := time.Now().Add(inboxWait)
	last := map[string]*turn{}
	for _, id := range order {
		group, own, before := groups[id], &turn{ended: make(chan struct{})}, []*turn{}
		for _, r := range group {
			at := r.Concern + "/" + r.Key
			if last[at] != nil && last[at] != own {
				before = append(before, last[at])
			}
			last[at] = own
		}
		running.Go(func() {
			defer close(own.ended)
			waits := false
			for _, b := range before {
				<-b.ended
				waits = waits || !b.settled
			}
			slots <- struct{}{}
			defer func() { <-slots }()
			var some []storage.Answer
			if waits || time.Now().After(enough) {
				some = untried(group)
			} else {
				some = in.transaction(ctx, group)
				own.settled = len(some) > 0 && some[0].Code != ""
			}
			mu.Lock()
			defer mu.Unlock()
			answers = append(answers, some...)
		})
	}
	running.Wait()
	return answers
}

// untried answers that requests have had no effect now, unless an earlier try may have had one.
func untried(group []storage.Request) (out []storage.Answer) {
	for _, r := range group {
		if r.Begun.IsZero() {
			out = append(out, storage.Answer{Number: r.Number})
		}
	}
	return out
}

// transaction runs requests as one. It answers none if their outcome is not known yet.
func (in *inbox) transaction(ctx context.Context, group []storage.Request) []storage.Answer {
	all := func(err error) []storage.Answer {
		told, id := txn.Withhold(err)
		if id != "" {
			in.node.cfg.Logger.Error("a command of the inbox failed", errdetail.ErrorID, id, "error", err)
		}
		out := make([]storage.Answer, len(group))
		for i, r := range group {
			out[i] = storage.Answer{Number: r.Number, Code: errcode.Name(told.Code), Error: told.Error()}
		}
		return out
	}
	// The margin covers the time until the command reaches its idempotency record.
	window := topology.IdempotencyWindow(in.router.Config())
	if begun := group[0].Begun; !begun.IsZero() && time.Since(begun) > window-window/24 {
		return all(txn.Errorf(errcode.DeadlineExceeded, "the command was begun at %s, and nobody can say any more whether it took effect", begun.UTC().Format(time.RFC3339)).
			With(errdetail.Outcome, errdetail.OutcomeUnknown))
	}
	b := txn.New()
	handles := make([]*txn.Handle[proto.Message], len(group))
	for i, r := range group {
		step, err := in.step(r)
		if err != nil {
			return all(err)
		}
		handles[i] = txn.Add(b, step)
	}
	asked, err := txn.WithIdempotency(ctx, "inbox:"+group[0].Transaction, nil)
	if err != nil {
		return all(err)
	}
	result, err := in.client.TryFor(asked, b, inboxWait)
	switch {
	case ctx.Err() != nil, err == nil && result == nil, err != nil && txn.AsError(err).Details[errdetail.Outcome] == errdetail.OutcomeUnknown:
		return nil
	case err != nil && again(txn.AsError(err)):
		return untried(group)
	case err != nil:
		return all(err)
	}
	out := make([]storage.Answer, len(group))
	for i, r := range group {
		out[i] = storage.Answer{Number: r.Number, Code: "OK"}
		m, err := handles[i].Result(result)
		if err == nil {
			out[i].Result, err = protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}.Marshal(m)
		}
		if err != nil { // it took effect all the same
			out[i].Error = err.Error()
		}
	}
	return out
}

// again says that a transaction had no effect and may have one if it is run again.
func again(err *txn.Error) bool {
	switch err.Code {
	case errcode.Unavailable, errcode.Aborted, errcode.DeadlineExceeded:
		return true
	case errcode.ResourceExhausted:
		return err.Details[errdetail.LimitBytes] == "" // what is too large stays so
	default:
		return false
	}
}

// step makes a step of a request.
func (in *inbox) step(r storage.Request) (step txn.TypedStep[proto.Message], err error) {
	d, ok := in.concerns[r.Concern]
	if !ok {
		return step, txn.Errorf(errcode.Unimplemented, "there is no Concern %q", r.Concern)
	}
	access, payload, result := rkcyv1.Access_ACCESS_WRITE, proto.Message(&rkcyv1.Empty{}), d.New
	switch r.Command {
	case txn.CommandRead:
		access = rkcyv1.Access_ACCESS_READ
	case txn.CommandDelete:
	case txn.CommandCreate, txn.CommandUpdate:
		payload = d.New()
	default:
		i := slices.IndexFunc(d.Commands, func(c concern.Command) bool { return c.Name == r.Command })
		if i < 0 {
			return step, txn.Errorf(errcode.Unimplemented, "the Concern %s has no command %q", r.Concern, r.Command)
		}
		if d.Commands[i].External != nil {
			return step, txn.Errorf(errcode.InvalidArgument, "%s calls another service, which only a saga does; call a method of an edge service that submits one", r.Command)
		}
		if d.Commands[i].ReadOnly {
			access = rkcyv1.Access_ACCESS_READ
		}
		payload, result = d.Commands[i].NewPayload(), d.Commands[i].NewResult
	}
	if err := protojson.Unmarshal(r.Payload, payload); err != nil {
		return step, txn.Errorf(errcode.InvalidArgument, "payload of %s: %w", r.Command, err)
	}
	if r.Command == txn.CommandUpdate {
		payload = txn.UpdatePayload(payload, httprule.Named(r.Payload, payload.ProtoReflect().Descriptor())...)
	}
	if err := txnplan.CheckKey(r.Key); err != nil {
		return step, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	return txn.NewStep(r.Concern, r.Key, r.Command, access, payload, func() proto.Message { return result() }), nil
}
