package inbox

import (
	"slices"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/storage/sink"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// newStep converts a row of the inbox to a step.
func newStep(concerns []concern.Definition, r sink.InboxRequest) (step txn.TypedStep[proto.Message], err error) {
	i := slices.IndexFunc(concerns, func(d concern.Definition) bool { return d.Name == r.Concern })
	if i < 0 {
		return step, txn.Errorf(errcode.Unimplemented, "unknown Concern %q", r.Concern)
	}
	d := &concerns[i]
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
			return step, txn.Errorf(errcode.InvalidArgument,
				"%s makes an external call, which only a saga may do; call an edge method that submits the saga", r.Command)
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
		payload = rkcyimpl.UpdatePayload(payload, httprule.Named(r.Payload, payload.ProtoReflect().Descriptor())...)
	}
	if err := txnlimit.CheckKey(r.Key); err != nil {
		return step, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	return txn.NewStep(r.Concern, r.Key, r.Command, access, payload, func() proto.Message { return result() }), nil
}
