package node

import (
	"context"
	"fmt"
	"log/slog"
	"strings"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/storage/query"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// readsAtOnce is how many reads of one call are in the log at once.
const readsAtOnce = 16

// reads implements edgev1.ReadServiceServer. Where the caller does with less than a
// step through the log, it is from the processor that owns the instance: that of
// this node, or of another one. Else it is by such a step, which gives more than
// any caller can ask for.
type reads struct {
	edgev1.UnimplementedReadServiceServer
	// types are the full names of messages, by Concern.
	types      map[string]string
	runner     txn.Runner
	processors *processorRole
	owners     owners
	database   *query.Database
	logger     *slog.Logger
	slowLists  bool // they are only reported
}

func (n *Node) newReads(database *query.Database) *reads {
	r := &reads{
		types: map[string]string{}, runner: &n.runner, processors: &n.processors, owners: owners{n}, database: database, logger: n.cfg.Logger,
		slowLists: slowLists(n.cfg.Platform),
	}
	for _, c := range n.cfg.Application.AllConcerns() {
		r.types[c.Definition.Name] = string(c.Definition.New().ProtoReflect().Descriptor().FullName())
	}
	return r
}

func (r *reads) service() edge.Service {
	return edge.Service{
		Register: func(s grpc.ServiceRegistrar) { edgev1.RegisterReadServiceServer(s, r) },
		OpenAPI:  edgev1.ReadOpenAPI,
	}
}

// Read implements edgev1.ReadServiceServer.
func (r *reads) Read(ctx context.Context, in *edgev1.ReadRequest) (*edgev1.ReadResponse, error) {
	after := listed(in.GetAfter())
	session := in.GetConsistency() == edgev1.Consistency_CONSISTENCY_SESSION
	read := processor.Read{Concern: in.GetConcern(), Keys: in.GetKeys(), Session: session}
	switch {
	case r.types[in.GetConcern()] == "":
		return nil, r.unknown(in.GetConcern())
	case len(in.GetKeys()) == 0 || len(in.GetKeys()) > processor.MaxReadKeys:
		return nil, txn.Errorf(errcode.InvalidArgument, "a read of %d keys; it is 1 to %d", len(in.GetKeys()), processor.MaxReadKeys)
	case edgev1.Consistency_name[int32(in.GetConsistency())] == "":
		return nil, txn.Errorf(errcode.InvalidArgument, "consistency %d is not known", in.GetConsistency())
	case len(after) > 0 && !session:
		return nil, txn.Errorf(errcode.InvalidArgument, "after is for reads of consistency SESSION")
	case in.GetRedirect() && !session && in.GetConsistency() != edgev1.Consistency_CONSISTENCY_EVENTUAL:
		return nil, txn.Errorf(errcode.InvalidArgument, "redirect is for reads of consistency SESSION or EVENTUAL; others need no owner")
	case len(in.GetAfter()) > processor.MaxSession:
		return nil, txn.Errorf(errcode.InvalidArgument, "after names %d transactions; at most %d are allowed", len(in.GetAfter()), processor.MaxSession)
	case len(after) > processor.MaxSession:
		after = after[len(after)-processor.MaxSession:]
	}
	for _, text := range after {
		id, err := txn.ParseID(text)
		if err != nil {
			return nil, txn.Errorf(errcode.InvalidArgument, "after: %s", txn.AsError(err).Message)
		}
		read.After = append(read.After, id)
	}
	out := &edgev1.ReadResponse{Results: make([]*edgev1.ReadResult, len(in.GetKeys()))}
	for i, key := range in.GetKeys() {
		out.Results[i] = &edgev1.ReadResult{Key: key, ThroughLog: true}
	}
	if session || in.GetConsistency() == edgev1.Consistency_CONSISTENCY_EVENTUAL {
		if err := r.direct(ctx, read, out); err != nil {
			return nil, err
		}
		r.elsewhere(ctx, read, in.GetRedirect(), out)
	}
	return out, r.throughLog(ctx, in.GetConcern(), out)
}

// listed returns the ids of transactions as they came with answers: those of several in one
// header are listed, and who only copies headers gives them back like that.
func listed(after []string) (ids []string) {
	for _, text := range after {
		for id := range strings.SplitSeq(text, ",") {
			ids = append(ids, strings.TrimSpace(id))
		}
	}
	return ids
}

// direct answers what the processor of this node owns.
func (r *reads) direct(ctx context.Context, read processor.Read, out *edgev1.ReadResponse) error {
	p := r.processors.get()
	if p == nil || !p.Serves(read.Concern) {
		return nil
	}
	found, err := p.Read(ctx, read)
	if err != nil {
		return err
	}
	for i, f := range found {
		if e := txn.AsError(f.Err); f.Err != nil && e.Details[processor.DetailNotOwner] == "true" {
			continue
		}
		out.Results[i].ThroughLog = false
		r.fill(out.Results[i], read.Concern, f)
	}
	return nil
}

// elsewhere answers what other nodes own, or says who they are.
func (r *reads) elsewhere(ctx context.Context, read processor.Read, redirect bool, out *edgev1.ReadResponse) {
	var missing []int
	for i, a := range out.GetResults() {
		if !a.GetThroughLog() {
			continue
		}
		if redirect {
			a.ThroughLog = false
			r.fill(a, read.Concern, processor.Found{Err: r.owners.redirect(read.Concern, a.GetKey())})
			continue
		}
		missing = append(missing, i)
	}
	if len(missing) > 0 {
		r.owners.read(ctx, read, missing, func(i int, node string, f processor.Found) {
			a := out.GetResults()[i]
			a.ThroughLog, a.Node = false, node
			r.fill(a, read.Concern, f)
		})
	}
}

// throughLog answers the rest by reads through the log, each a transaction.
func (r *reads) throughLog(ctx context.Context, of string, out *edgev1.ReadResponse) error {
	ctx = txnctx.WithoutIdempotency(ctx)
	var g errgroup.Group
	g.SetLimit(readsAtOnce)
	for _, a := range out.Results {
		if !a.GetThroughLog() {
			continue
		}
		g.Go(func() error {
			b := txn.New()
			b.AddStep(txn.Step{
				Concern: of, Key: a.GetKey(), Command: txn.CommandRead, Access: rkcyv1.Access_ACCESS_READ, Payload: &rkcyv1.Empty{},
			})
			f := processor.Found{}
			result, err := r.runner.Run(ctx, b)
			switch {
			case err == nil:
				f.Instance = &rkcyv1.Instance{Value: result.Raw(0), Version: result.Version(0)}
			case txn.CodeOf(err) == errcode.NotFound:
			default:
				f.Err = fmt.Errorf("read: %w", err)
			}
			r.fill(a, of, f)
			return nil
		})
	}
	return g.Wait()
}

func (r *reads) fill(a *edgev1.ReadResult, of string, f processor.Found) {
	switch {
	case f.Err != nil:
		a.Error = txn.AsError(f.Err).ToProto()
	case f.Instance.GetVersion() > 0:
		a.Version = f.Instance.GetVersion()
		a.Instance = r.any(of, f.Instance.GetValue())
	}
}
