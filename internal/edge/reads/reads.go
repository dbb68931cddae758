package reads

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/memberships"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// userKeysAtOnce is the number of instances that an end user's request fetches before their size is checked.
const userKeysAtOnce = 32

// Config configures a Service.
type Config struct {
	Reader *Reader
	// Types maps the name of each Concern to the full name of its message, or to "" if the Concern is insert-only.
	Types map[string]string
	// Rules decides what end users see.
	Rules *access.Rules
	// Members is nil unless the rules follow memberships.
	Members *memberships.Cache
	// Database serves lists.
	Database Database
	Logger   *slog.Logger
}

// Service implements edgev1.ReadServiceServer.
type Service struct {
	edgev1.UnimplementedReadServiceServer
	cfg Config
}

// New returns a Service.
func New(cfg Config) *Service { return &Service{cfg: cfg} }

// Read implements edgev1.ReadServiceServer.
func (s *Service) Read(ctx context.Context, in *edgev1.ReadRequest) (*edgev1.ReadResponse, error) {
	caller, concern, count := access.CallerFrom(ctx), in.GetConcern(), len(in.GetKeys())
	if err := s.cfg.Rules.CheckOpen(caller, concern); err != nil {
		return nil, err
	}
	switch {
	case s.cfg.Types[concern] == "":
		return nil, s.withhold(ctx, concern, s.errUnreadable(concern))
	case count == 0 || count > MaxKeys:
		return nil, txn.Errorf(errcode.InvalidArgument, "the read has %d keys; it must have 1 to %d", count, MaxKeys)
	}
	if err := payForKeys(ctx, count); err != nil {
		return nil, err
	}
	// A repeated key is read once, but counts toward the size of the response each time.
	places := make(map[string][]int, count)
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
	out := &edgev1.ReadResponse{Results: make([]*edgev1.ReadResult, count)}
	for some := range slices.Chunk(keys, atOnce) {
		found := make([]Found, len(some))
		s.cfg.Reader.Get(ctx, concern, some, func(i int, f Found) { found[i] = f })
		size, resolve := 0, s.cfg.Members.Resolver(ctx)
		for i, key := range some {
			result, err := s.show(ctx, resolve, concern, key, found[i]) // first, or the limit would reveal the size of what is hidden
			if err != nil {
				return nil, err
			}
			for _, place := range places[key] {
				out.Results[place] = result
				size += codec.Size(result)
			}
		}
		if err := dispatch.Reserve(ctx, size); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// payForKeys charges for keys in advance, because the caller's other reads were admitted together with this one.
func payForKeys(ctx context.Context, count int) error {
	account := budget.From(ctx)
	if err := account.Check(); err != nil {
		return err
	}
	account.Charge(time.Duration(count) * budget.KeyPrice)
	return nil
}

// show returns the result for one key, as the caller in ctx may see it.
func (s *Service) show(ctx context.Context, resolve access.Resolver, concern, key string, f Found) (*edgev1.ReadResult, error) {
	turn, err := beginTurn(ctx, len(f.Instance.GetValue()))
	if err != nil {
		return nil, err
	}
	defer turn.End()
	view, out := s.cfg.Rules.ViewOf(ctx, exempt(turn, resolve)), &edgev1.ReadResult{Key: key}
	if !view.Caller.EndUser { // the path of a read can depend on whether the instance exists
		out.ThroughLog, out.Node = f.InTransaction, f.Node
	}
	if err := s.cfg.Rules.Concern(concern).CheckKey(key); err != nil { // a direct read has only found nothing
		f.Err = err
	}
	if f.Err != nil {
		out.Error = txnstate.ErrorToProto(txn.AsError(s.withhold(ctx, concern, f.Err)))
		if view.Caller.EndUser { // it is in a response, so the gateway leaves it alone
			out.Error.Message, _ = staffnote.Split(out.GetError().GetMessage())
		}
		return out, nil
	}
	if f.Instance.GetVersion() == 0 {
		return out, nil
	}
	value, level, err := view.Stored(concern, f.Instance.GetValue())
	if level > access.None {
		out.Version, out.Instance = f.Instance.GetVersion(), s.toAny(concern, value)
	}
	return out, err
}

// beginTurn waits until the caller in ctx may have an instance of the given size decoded and masked. That can cost far more
// than the bytes that it then gets. The turn must be ended.
func beginTurn(ctx context.Context, size int) (*budget.Turn, error) {
	if !access.CallerFrom(ctx).EndUser {
		return budget.Account{}.NewTurn(), nil
	}
	turn := budget.From(ctx).NewTurn()
	if err := turn.Begin(ctx); err != nil {
		return nil, err
	}
	if err := turn.AwaitRoom(ctx, size); err != nil {
		turn.End()
		return nil, err
	}
	return turn, nil
}

// exempt returns a Resolver whose waits are not charged to a turn. It is nil if resolve is.
func exempt(turn *budget.Turn, resolve access.Resolver) access.Resolver {
	if resolve == nil {
		return nil
	}
	return func(rule *access.Rule, instance proto.Message) (caller txn.Caller, err error) {
		turn.Exempt(func() { caller, err = resolve(rule, instance) })
		return caller, err
	}
}

func (s *Service) withhold(ctx context.Context, concern string, err error) error {
	return s.cfg.Rules.ViewOf(ctx, nil).Error(ctx, s.cfg.Logger, concern, err)
}

func (s *Service) toAny(concern string, value []byte) *anypb.Any {
	return &anypb.Any{TypeUrl: "type.googleapis.com/" + s.cfg.Types[concern], Value: value}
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
