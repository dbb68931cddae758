// Package reads implements the edge's ReadService, and the leased reads of generated methods.
//
// A read goes directly to the processor that owns the instance, on this node or
// through the tunnel. Every key whose owner cannot serve it is read in a
// transaction through the log, with the same guarantee. Lists come from the primary
// database. For an end user, the service applies the Concern's visibility rule to every result.
//
// The package must not depend on Kafka, the processor or the database driver.
package reads

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/semaphore"
	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/memberships"
	"github.com/rocketcycle/rocketcycle/internal/edge/tunnel"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// maxLogReads limits the concurrent read transactions of one request, and Service.userReads.
const maxLogReads = 16

// userKeysAtOnce is the number of instances that an end user's request fetches before their size is checked.
const userKeysAtOnce = 32

// minReadTime is the time for which the edge waits for an end user's read even if the client does not.
const minReadTime = time.Second

// Config configures a Service. All fields are required.
type Config struct {
	// Types maps the name of each Concern to the full name of its message, or to "" if the Concern is insert-only.
	Types map[string]string
	// Rules decides what end users see.
	Rules *access.Rules
	// MaxKeys limits the keys in a request.
	MaxKeys int
	// TransactionsOnly keeps all reads from relying on leases.
	TransactionsOnly bool
	// Runner runs reads through the log.
	Runner txn.Runner
	// Local reads from the local processor. It returns no answers if there is no processor for the
	// Concern.
	Local func(context.Context, tunnel.Read) ([]tunnel.Answer, error)
	// Route returns the process topic and partition of an instance.
	Route func(concern, key string) (topic string, partition int32, err error)
	// Peers finds and calls the other nodes.
	Peers Peers
	// Database serves lists.
	Database Database
	Logger   *slog.Logger
}

// Service implements edgev1.ReadServiceServer.
type Service struct {
	edgev1.UnimplementedReadServiceServer

	cfg         Config
	members     *memberships.Cache
	remoteReads atomic.Uint64
	// userReads limits the reads for which a caller with a budget has not paid yet.
	userReads semaphore.Keyed[budget.Account]
}

// New returns a Service.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg, userReads: semaphore.Keyed[budget.Account]{Permits: maxLogReads}}
	s.members = memberships.New(cfg.Rules, s.current)
	return s
}

// Members returns the edge's cache of memberships, which reads through s. It is nil if the application has none.
func (s *Service) Members() *memberships.Cache { return s.members }

// RemoteReads returns the number of keys that were read from other nodes.
func (s *Service) RemoteReads() uint64 { return s.remoteReads.Load() }

// Read implements edgev1.ReadServiceServer.
func (s *Service) Read(ctx context.Context, in *edgev1.ReadRequest) (*edgev1.ReadResponse, error) {
	caller := access.CallerFrom(ctx)
	if err := s.cfg.Rules.CheckOpen(caller, in.GetConcern()); err != nil {
		return nil, err
	}
	read, err := s.parseRead(in)
	if err != nil {
		return nil, s.withhold(ctx, in.GetConcern(), err)
	}
	// The keys are paid for in advance, because the caller's other reads were admitted together with this one.
	account := budget.From(ctx)
	if err := account.Check(); err != nil {
		return nil, err
	}
	account.Charge(time.Duration(len(read.Keys)) * budget.KeyPrice)
	// A repeated key is read once, but counts toward the size of the response each time.
	places := make(map[string][]int, len(in.GetKeys()))
	var keys []string
	for i, key := range in.GetKeys() {
		if places[key] == nil {
			keys = append(keys, key)
		}
		places[key] = append(places[key], i)
	}
	atOnce := len(keys)
	if caller.EndUser {
		atOnce = userKeysAtOnce
	}
	out := &edgev1.ReadResponse{Results: make([]*edgev1.ReadResult, len(in.GetKeys()))}
	for some := range slices.Chunk(keys, atOnce) {
		read.Keys = some
		reading, cancel := outlastClient(ctx)
		part, err := s.read(reading, in, read)
		cancel()
		if err != nil {
			return nil, s.withhold(ctx, in.GetConcern(), err)
		}
		size, resolve := 0, s.members.Resolver(ctx)
		for _, result := range part.GetResults() {
			if caller.EndUser { // first, or the limit would reveal the size of what is hidden
				if result, err = s.visible(ctx, resolve, in.GetConcern(), result); err != nil {
					return nil, err
				}
			}
			s.maskSensitive(ctx, in.GetConcern(), result)
			for _, i := range places[result.GetKey()] {
				out.Results[i] = result
				size += codec.Size(result)
			}
		}
		if err := dispatch.Reserve(ctx, size); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// outlastClient returns a context that ends with ctx, but for a caller with a budget not before minReadTime. The edge learns
// the price of a read only from its result, so a client that left at once would read for free.
func outlastClient(ctx context.Context) (context.Context, context.CancelFunc) {
	if budget.From(ctx) == (budget.Account{}) {
		return ctx, func() {}
	}
	earliest := time.Now().Add(minReadTime)
	deadline, ok := ctx.Deadline()
	if !ok {
		deadline = earliest.Add(time.Minute)
	} else if deadline.Before(earliest) {
		deadline = earliest
	}
	longer, cancel := context.WithDeadline(context.WithoutCancel(ctx), deadline)
	stop := context.AfterFunc(ctx, func() {
		if errors.Is(ctx.Err(), context.Canceled) {
			time.AfterFunc(time.Until(earliest), cancel)
		}
	})
	return longer, func() {
		stop()
		cancel()
	}
}

// read returns the results for read.Keys, without applying a visibility rule.
func (s *Service) read(ctx context.Context, in *edgev1.ReadRequest, read tunnel.Read) (*edgev1.ReadResponse, error) {
	// Every result starts with ThroughLog set, which marks its key as not yet read. A successful
	// direct read clears the flag.
	out := &edgev1.ReadResponse{Results: make([]*edgev1.ReadResult, len(read.Keys))}
	for i, key := range read.Keys {
		out.Results[i] = &edgev1.ReadResult{Key: key, ThroughLog: true}
	}
	if !s.cfg.TransactionsOnly {
		if err := s.readLocal(ctx, read, out); err != nil {
			return nil, err
		}
		s.readRemote(ctx, read, in.GetRedirect(), out)
		size := 0
		for _, result := range out.GetResults() {
			size += len(result.GetInstance().GetValue())
		}
		budget.From(ctx).Charge(budget.Bytes(size)) // as ThroughLog does: the response may have none of those bytes
	}
	rule := s.cfg.Rules.Concern(in.GetConcern())
	for _, result := range out.GetResults() {
		if err := rule.CheckKey(result.GetKey()); err != nil { // a direct read has only found nothing
			result.ThroughLog = false
			s.fill(result, in.GetConcern(), tunnel.Answer{Err: err})
		}
	}
	return out, s.readThroughLog(ctx, in.GetConcern(), out)
}

func (s *Service) parseRead(in *edgev1.ReadRequest) (read tunnel.Read, err error) {
	switch {
	case s.cfg.Types[in.GetConcern()] == "":
		return read, s.errUnreadable(in.GetConcern())
	case len(in.GetKeys()) == 0 || len(in.GetKeys()) > s.cfg.MaxKeys:
		return read, txn.Errorf(errcode.InvalidArgument, "the read has %d keys; it must have 1 to %d", len(in.GetKeys()), s.cfg.MaxKeys)
	}
	return tunnel.Read{Concern: in.GetConcern(), Keys: in.GetKeys()}, nil
}

// readLocal fills in the results for the keys that the local processor owns.
func (s *Service) readLocal(ctx context.Context, read tunnel.Read, out *edgev1.ReadResponse) error {
	answers, err := s.cfg.Local(ctx, read)
	if err != nil {
		return err
	}
	for i, a := range answers {
		if !isNotOwner(a.Err) {
			out.Results[i].ThroughLog = false
			s.fill(out.Results[i], read.Concern, a)
		}
	}
	return nil
}

func isNotOwner(err error) bool {
	return err != nil && txn.AsError(err).Details[errdetail.NotOwner] == "true"
}

// readRemote reads the remaining keys from the nodes that own them. If redirect is set, it instead
// gives each key an error that contains its owner's address.
func (s *Service) readRemote(ctx context.Context, read tunnel.Read, redirect bool, out *edgev1.ReadResponse) {
	var missing []int
	for i, a := range out.GetResults() {
		switch {
		case !a.GetThroughLog():
		case redirect:
			a.ThroughLog = false
			s.fill(a, read.Concern, tunnel.Answer{Err: s.redirect(read.Concern, a.GetKey())})
		default:
			missing = append(missing, i)
		}
	}
	if len(missing) > 0 {
		s.readFromOwners(ctx, read, missing, func(i int, node string, answer tunnel.Answer) {
			a := out.GetResults()[i]
			a.ThroughLog, a.Node = false, node
			s.fill(a, read.Concern, answer)
		})
	}
}

// readThroughLog reads the remaining keys with one transaction each.
func (s *Service) readThroughLog(ctx context.Context, concern string, out *edgev1.ReadResponse) error {
	var g errgroup.Group
	g.SetLimit(maxLogReads)
	for _, a := range out.Results {
		if !a.GetThroughLog() {
			continue
		}
		// Each read has a goroutine, so all requests of a caller with a budget share one limit.
		release := func() {}
		if account := budget.From(ctx); account != (budget.Account{}) && len(out.Results) > 1 {
			var err error
			if release, err = s.userReads.Acquire(ctx, account); err != nil {
				_ = g.Wait() // the reads put their errors into the results
				return txn.Errorf(errcode.Unavailable, "the request ended while it waited for the caller's other reads; try again")
			}
		}
		g.Go(func() error {
			defer release()
			instance, err := ThroughLog(ctx, s.cfg.Runner, concern, a.GetKey())
			if err != nil {
				err = fmt.Errorf("read: %w", err)
			}
			s.fill(a, concern, tunnel.Answer{Instance: instance, Err: err})
			return nil
		})
	}
	return g.Wait()
}

// ThroughLog reads an instance in a transaction, without applying a visibility rule. It returns nil and no error if
// the instance does not exist.
//
// The transaction has no caller. Otherwise an end user could look up its status, which shows whether the instance exists.
func ThroughLog(ctx context.Context, runner txn.Runner, concern, key string) (*rkcyv1.Instance, error) {
	ctx = txn.WithCaller(ctx, txn.Caller{})
	result, err := runner.Run(ctx, txn.Step{Concern: concern, Key: key, Command: txn.CommandRead, Access: rkcyv1.Access_ACCESS_READ})
	// Without a caller, nobody else charges for the result, or for a request that has been written to a process topic.
	budget.From(ctx).Charge(budget.Logged(len(key)))
	switch {
	case err == nil:
		budget.From(ctx).Charge(budget.Bytes(len(result.Value)))
		return &rkcyv1.Instance{Value: result.Value, Version: result.Version}, nil
	case txn.CodeOf(err) == errcode.NotFound:
		return nil, nil
	}
	return nil, err
}

func (s *Service) fill(out *edgev1.ReadResult, concern string, a tunnel.Answer) {
	switch {
	case a.Err != nil:
		out.Error = txnstate.ErrorToProto(txn.AsError(a.Err))
	case a.Instance.GetVersion() > 0:
		out.Version = a.Instance.GetVersion()
		out.Instance = s.toAny(concern, a.Instance)
	}
}

func (s *Service) toAny(concern string, instance *rkcyv1.Instance) *anypb.Any {
	return &anypb.Any{TypeUrl: "type.googleapis.com/" + s.cfg.Types[concern], Value: instance.GetValue()}
}

// errUnreadable returns the error for a Concern that has no message name in Config.Types.
func (s *Service) errUnreadable(concern string) error {
	if _, known := s.cfg.Types[concern]; known {
		return txn.Errorf(errcode.FailedPrecondition,
			"%s cannot be read or listed%s", concern, staffnote.New("its table has no key; query the table with SQL"))
	}
	names := slices.Sorted(maps.Keys(s.cfg.Types))
	return txn.Errorf(errcode.Unimplemented, "unknown Concern %q%s; available Concerns: %s",
		concern, suggest.Hint(concern, names), strings.Join(names, ", "))
}
