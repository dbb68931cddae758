package cli

import (
	"io"
	"slices"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/rocketcycle/rocketcycle/internal/base/jsonfield"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/bulkload"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// assignments ends the usage of a command whose remaining arguments fill the field "values" of its request.
const assignments = " [FIELD=VALUE...]"

// assignmentsHelp is added to the help of such a command.
const assignmentsHelp = `
Give each field as FIELD=VALUE, such as address.city=Oslo, or all of them with --values.
A VALUE is read like a cell in "instance load", and an empty one stands for null.
Write a list or a map as JSON.`

// editableConcern returns one of the application's own Concerns, or a usage error.
func editableConcern(app node.Application, name string) (node.Concern, error) {
	if err := knownConcern(app, name); err != nil {
		return node.Concern{}, err
	}
	if _, err := app.Types().Model(name); err != nil {
		return node.Concern{}, usagef("%s", txn.AsError(err).Message)
	}
	return app.Concerns[slices.IndexFunc(app.Concerns, func(c node.Concern) bool { return c.Name == name })], nil
}

// assign sets the values of a request to create or update an instance, given arguments of the form FIELD=VALUE.
func assign(app node.Application, in proto.Message, args []string) error {
	request := in.ProtoReflect()
	fields := request.Descriptor().Fields()
	if request.Has(fields.ByName("values")) {
		return usagef("give the fields either as arguments or with --values, not both")
	}
	concern, err := editableConcern(app, request.Get(fields.ByName("concern")).String())
	if err != nil {
		return err
	}
	_, isPatch := in.(*adminv1.UpdateInstanceRequest)
	object, err := bulkload.Assignments(concern, args, isPatch)
	if err != nil {
		return usagef("%w", err)
	}
	values := &structpb.Struct{}
	if err := jsonfield.CheckNumbers(object, values.ProtoReflect().Descriptor()); err != nil {
		return usagef("%w", err)
	}
	if err := protojson.Unmarshal(object, values); err != nil {
		return usagef("%w", err)
	}
	request.Set(fields.ByName("values"), protoreflect.ValueOfMessage(values.ProtoReflect()))
	return nil
}

func printEdit(w io.Writer, e *adminv1.EditedInstance) {
	p := linePrinter(w)
	if e.GetVersion() == 0 {
		p("%s %q was deleted by transaction %s", e.GetConcern(), e.GetKey(), e.GetTxnId())
		return
	}
	p("%s %q has version %d after transaction %s", e.GetConcern(), e.GetKey(), e.GetVersion(), e.GetTxnId())
}
