package cli

import (
	"io"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/rocketcycle/rocketcycle/internal/base/jsonfield"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// assignments ends the usage of a command whose remaining arguments fill the field "values" of its request.
const assignments = " [FIELD=VALUE...]"

// assignmentsHelp is added to the help of such a command.
const assignmentsHelp = `
Give each field as FIELD=VALUE, such as address.city=Oslo, or all of them with --values.
Write a list or a map as JSON. An empty VALUE stands for null.`

// editableModel returns the model of one of the application's own Concerns, or a usage error.
func editableModel(app node.Application, concern string) (*admin.Model, error) {
	if err := knownConcern(app, concern); err != nil {
		return nil, err
	}
	model, err := app.Types().Model(concern)
	if err != nil {
		return nil, usagef("%s", txn.AsError(err).Message)
	}
	return model, nil
}

// assign sets the values of a request to create or update an instance, given arguments of the form FIELD=VALUE.
func assign(app node.Application, in proto.Message, args []string) error {
	request := in.ProtoReflect()
	fields := request.Descriptor().Fields()
	if request.Has(fields.ByName("values")) {
		return usagef("give the fields either as arguments or with --values, not both")
	}
	model, err := editableModel(app, request.Get(fields.ByName("concern")).String())
	if err != nil {
		return err
	}
	var names, texts []string
	for _, arg := range args {
		name, text, ok := strings.Cut(arg, "=")
		if !ok {
			return usagef("%q is not FIELD=VALUE", arg)
		}
		names = append(names, name)
		texts = append(texts, text)
	}
	columns, err := model.Columns(names)
	if err != nil {
		return usagef("%w", err)
	}
	_, isPatch := in.(*adminv1.UpdateInstanceRequest)
	object, err := admin.Object(columns, texts, isPatch)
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
