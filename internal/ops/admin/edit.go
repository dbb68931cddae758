package admin

import (
	"context"
	"fmt"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// editAPI creates, updates and deletes instances. Each edit is an ordinary transaction with one built-in command, so
// validation, indexes, change handlers and live queries treat it like any other.
type editAPI struct {
	*Config
	catalog catalog
	audit   *AuditLog
}

// CreateInstance implements adminv1.PlatformServiceServer.
func (s *editAPI) CreateInstance(ctx context.Context, in *adminv1.CreateInstanceRequest) (*adminv1.EditedInstance, error) {
	model, err := s.model(in)
	if err != nil {
		return nil, err
	}
	values, err := protojson.Marshal(in.GetValues())
	if err != nil {
		return nil, invalid("values", "%v", err)
	}
	instance, key, err := model.Decode(values)
	if err != nil {
		return nil, s.refuse(ctx, txn.CommandCreate, model.Concern, in.GetReason(), invalid("values", "%v", err))
	}
	runner, disconnect, err := s.Connect(ctx)
	if err != nil {
		return nil, err
	}
	defer disconnect()
	return s.run(ctx, runner, model.Step(key, txn.CommandCreate, instance).Step, fieldNames(instance), in.GetReason())
}

// UpdateInstance implements adminv1.PlatformServiceServer.
func (s *editAPI) UpdateInstance(ctx context.Context, in *adminv1.UpdateInstanceRequest) (*adminv1.EditedInstance, error) {
	model, err := s.model(in)
	if err != nil {
		return nil, err
	}
	runner, disconnect, err := s.Connect(ctx)
	if err != nil {
		return nil, err
	}
	defer disconnect()
	// Both transactions require the version, so the patch is applied to exactly the state that the admin has seen.
	shown := &txn.Precondition{Versions: []uint64{in.GetVersion()}}
	read := model.Step(in.GetKey(), txn.CommandRead, nil).Require(shown)
	stored, err := txn.Do(ctx, runner, read)
	if err != nil {
		return nil, s.refuse(ctx, txn.CommandUpdate, subjectOf(read.Step), in.GetReason(), explainConflict(read.Step, err))
	}
	after, fields, err := model.patch(stored, in.GetValues().AsMap(), in.GetReplace(), in.GetOverwriteSensitive())
	if err != nil {
		return nil, s.refuse(ctx, txn.CommandUpdate, subjectOf(read.Step), in.GetReason(), err)
	}
	update := model.Step(in.GetKey(), txn.CommandUpdate, rkcyimpl.UpdatePayload(after, fields...)).Require(shown)
	return s.run(ctx, runner, update.Step, fields, in.GetReason())
}

// DeleteInstance implements adminv1.PlatformServiceServer.
func (s *editAPI) DeleteInstance(ctx context.Context, in *adminv1.DeleteInstanceRequest) (*adminv1.EditedInstance, error) {
	model, err := s.model(in)
	if err != nil {
		return nil, err
	}
	runner, disconnect, err := s.Connect(ctx)
	if err != nil {
		return nil, err
	}
	defer disconnect()
	shown := &txn.Precondition{Versions: []uint64{in.GetVersion()}}
	return s.run(ctx, runner, model.Step(in.GetKey(), txn.CommandDelete, nil).Require(shown).Step, nil, in.GetReason())
}

// editRequest is the request of any edit.
type editRequest interface {
	proto.Message
	GetConcern() string
}

// model checks a request, and returns the model of its Concern.
func (s *editAPI) model(in editRequest) (*Model, error) {
	if err := Check(in); err != nil {
		return nil, err
	}
	if _, err := s.catalog.concern(in.GetConcern()); err != nil {
		return nil, err
	}
	return s.Types.Model(in.GetConcern())
}

func subjectOf(step txn.Step) string { return fmt.Sprintf("%s %q", step.Concern, step.Key) }

// refuse records an edit that ends before its transaction, and returns its error.
func (s *editAPI) refuse(ctx context.Context, command, subject, reason string, refusal error) error {
	// Nothing was done, so the refusal matters more than a failure to record it.
	_, _ = s.audit.Run(ctx, reason, command+" instance", subject, func() (string, error) {
		return failedOutcome(refusal), nil // even if the outcome of its read is unknown
	})
	return refusal
}

// run runs the step of an edit, and records it in the audit log with the names of the fields that it sets.
func (s *editAPI) run(
	ctx context.Context, runner txn.Runner, step txn.Step, fields []string, reason string,
) (*adminv1.EditedInstance, error) {
	subject := subjectOf(step)
	if len(fields) > 0 {
		subject += ": " + strings.Join(fields, ", ")
	}
	op, err := s.audit.Begin(ctx, reason, step.Command+" instance", subject, nil)
	if err != nil {
		return nil, err
	}
	if method, _ := txnctx.OriginOf(ctx); method == "" { // on the command line, no edge has named the request for the history
		ctx = txnctx.WithRequest(ctx, "EditInstance", s.Author(ctx))
	}
	result, err := runner.Run(ctx, step)
	if err != nil {
		_ = s.audit.End(ctx, op, FailureOutcome(err)) // the first error matters more
		return nil, explainConflict(step, err)
	}
	// An error would make a committed edit look like a failed one. The entry exists, and only lacks its outcome.
	_ = s.audit.End(ctx, op, "transaction "+result.ID.String())
	return &adminv1.EditedInstance{
		Concern: step.Concern, Key: step.Key, Version: result.Version, TxnId: result.ID.String(), AuditId: op.GetId(),
	}, nil
}

// FailureOutcome describes the error of a transaction for the audit log. It omits the message, which may quote the
// values of fields: every viewer can read the log, and no erasure reaches it.
func FailureOutcome(err error) string {
	e := txn.AsError(err)
	if e.Details[errdetail.Outcome] == errdetail.OutcomeUnknown {
		return "unknown; see transaction " + e.Details[errdetail.TxnID]
	}
	return failedOutcome(e)
}

// failedOutcome is like FailureOutcome for an edit that has certainly had no effect.
func failedOutcome(err error) string { return "failed: " + errcode.Name(txn.CodeOf(err)) }

// explainConflict returns the error of a step, in an admin's terms if its precondition has failed.
func explainConflict(step txn.Step, err error) error {
	e := txn.AsError(err)
	if e.Details[errdetail.Precondition] == "" {
		return e
	}
	version := e.Details[errdetail.Version]
	if version == "0" {
		return txn.Errorf(errcode.NotFound, "%s %q does not exist", step.Concern, step.Key)
	}
	return txn.Errorf(errcode.FailedPrecondition,
		"%s %q has changed since it was shown, and now has version %s; nothing was done; look at it again",
		step.Concern, step.Key, version).With(errdetail.Version, version)
}

// fieldNames returns the names of the fields that are set in m, in the order of their declaration.
func fieldNames(m proto.Message) (names []string) {
	for fd := range fieldsOf(m.ProtoReflect().Descriptor()) {
		if m.ProtoReflect().Has(fd) {
			names = append(names, fd.TextName())
		}
	}
	return names
}
