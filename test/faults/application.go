package faults

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing/fstest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Names of the test application's Concerns. A transfer moves an amount between a "left" account and
// a "right" account.
const (
	left    = "left"
	right   = "right"
	list    = "list"
	counter = "counter"
)

var concerns = [...]string{left, right, list, counter}

// Names of the commands that every Concern accepts.
const (
	commandEnter = "Enter" // appends an entry; fails if the balance would be negative
	commandMove  = "Move"  // adds an amount to the instance's single entry, so that the instance does not grow
	commandUndo  = "Undo"  // compensates Enter: appends its entry with the operation and the amount negated
	commandCall  = "Call"  // makes an external call; see callPartner
	commandLook  = "Look"  // returns all entries
	commandPanic = "Panic"
	commandBlock = "Block"
	commandExit  = "Exit" // exits the process
	commandHuge  = "Huge" // returns a result that exceeds the record size limit
)

// purse is the initial balance of every account.
const purse = 1000

// instance is the state type of all four Concerns. To avoid defining a new protobuf message, it
// reuses UpdatePayload: Value holds the key, and Paths holds the entries, each of the form
// "operation:amount".
type instance = rkcyv1.UpdatePayload

func newInstance() *instance    { return &instance{} }
func newMessage() proto.Message { return newInstance() }

// entry records one operation's change to an instance.
type entry struct{ op, amount int64 }

func (e entry) String() string {
	return strconv.FormatInt(e.op, 10) + ":" + strconv.FormatInt(e.amount, 10)
}

// entries decodes an instance's entries and sums their amounts.
func entries(m *instance) (list []entry, sum int64, err error) {
	for _, text := range m.GetPaths() {
		op, amount, _ := strings.Cut(text, ":")
		var e entry
		e.op, err = strconv.ParseInt(op, 10, 64)
		if err == nil {
			e.amount, err = strconv.ParseInt(amount, 10, 64)
		}
		if err != nil {
			return nil, 0, fmt.Errorf("entry %q: %w", text, err)
		}
		list, sum = append(list, e), sum+e.amount
	}
	return list, sum, nil
}

func definition(name string) rkcyimpl.Concern {
	command := func(name string, readOnly bool, run func(at, in *instance) (*instance, error)) rkcyimpl.Command {
		return rkcyimpl.Command{
			Name: name, ReadOnly: readOnly, NewPayload: newMessage, NewResult: newMessage,
			Run: func(_ concern.Context, at, in proto.Message) (proto.Message, error) {
				return run(at.(*instance), in.(*instance))
			},
		}
	}
	return rkcyimpl.Concern{
		Name: name, New: newMessage, KeyOf: func(m proto.Message) string { return string(m.(*instance).GetValue()) },
		Commands: append([]rkcyimpl.Command{
			command(commandEnter, false, func(at, in *instance) (*instance, error) {
				next := &instance{Paths: append(at.GetPaths(), in.GetPaths()...)}
				_, sum, err := entries(next)
				if err != nil {
					return nil, txn.Errorf(errcode.InvalidArgument, "%w", err)
				}
				if sum < 0 {
					return nil, txn.Errorf(errcode.FailedPrecondition,
						"%s would have %d, but a balance must not be negative", at.GetValue(), sum)
				}
				at.Paths = next.Paths
				return &instance{}, nil
			}),
			command(commandUndo, false, func(at, in *instance) (*instance, error) {
				undone, _, err := entries(in)
				for _, e := range undone {
					at.Paths = append(at.Paths, entry{-e.op, -e.amount}.String())
				}
				return &instance{}, err
			}),
			{
				Name: commandCall, NewPayload: newMessage, NewResult: newMessage,
				External: &rkcyimpl.External{Within: time.Hour, Timeout: patience, Call: callPartner},
			},
			command(commandMove, false, func(at, in *instance) (*instance, error) {
				_, have, err := entries(at)
				var amount int64
				if err == nil {
					_, amount, err = entries(in)
				}
				if err != nil {
					return nil, txn.Errorf(errcode.InvalidArgument, "%w", err)
				}
				at.Paths = []string{entry{0, have + amount}.String()}
				return &instance{}, nil
			}),
			command(commandLook, true, func(at, _ *instance) (*instance, error) {
				return &instance{Paths: at.GetPaths()}, nil
			}),
			command(commandPanic, false, func(*instance, *instance) (*instance, error) { panic("on purpose") }),
			command(commandBlock, false, func(*instance, *instance) (*instance, error) { select {} }),
			command(commandExit, false, func(*instance, *instance) (*instance, error) {
				os.Exit(3)
				return &instance{}, nil
			}),
			command(commandHuge, false, func(at, _ *instance) (*instance, error) {
				at.Paths = append(at.Paths, entry{0, 1}.String()) // must not take effect
				return &instance{Value: make([]byte, 5<<20)}, nil
			}),
		}, cardCommands()...),
	}
}

// step is the JSON form of one transaction step in a request to the edge service.
type step struct {
	Concern string `json:"concern"`
	Key     string `json:"key"`
	// Command is one of the command constants, such as commandEnter, or txn.CommandCreate.
	Command string `json:"command"`
	// Entry is the entry that Enter appends, or the first entry for Create.
	Entry string `json:"entry,omitempty"`
}

func (s step) typed() txn.TypedStep[*instance] {
	access := rkcyv1.Access_ACCESS_WRITE
	if s.Command == commandLook || s.Command == txn.CommandRead {
		access = rkcyv1.Access_ACCESS_READ
	}
	payload := newInstance()
	if s.Command == txn.CommandCreate {
		payload.Value = []byte(s.Key)
	}
	if s.Entry != "" {
		payload.Paths = []string{s.Entry}
	}
	// The Concerns have no visibility rule, and the purchases are an end user's.
	return rkcyimpl.NewStep(s.Concern, s.Key, s.Command, access, proto.Message(payload), newInstance).Trusted()
}

// service is the application's edge service. Its requests and responses are JSON.
type service struct{ runner txn.Runner }

const (
	serviceName    = "chaos.Ledger" // with the prefix "rkcy.", the Go client would neither share a stream nor retry
	method         = "/" + serviceName + "/Run"
	transferMethod = "/" + serviceName + "/Transfer"
	readMethod     = "/" + serviceName + "/Read"
	protoFile      = "chaos/ledger.proto"
)

// run runs a []step as one transaction, and returns a [][]string with the entries that each step returned.
func (s service) run(ctx context.Context, in *wrapperspb.BytesValue) (*wrapperspb.BytesValue, error) {
	var steps []step
	if err := json.Unmarshal(in.GetValue(), &steps); err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	if len(steps) == 1 { // a single command needs no function
		m, err := txn.Do(ctx, s.runner, steps[0].typed().Final())
		return toJSON([][]string{m.GetPaths()}), err
	}
	list, err := txn.Do(ctx, s.runner, listOf(steps).Final())
	if err != nil {
		return nil, err
	}
	answer := make([][]string, len(steps))
	for i, result := range list.GetResults() {
		m := newInstance()
		if err := proto.Unmarshal(result.GetValue(), m); err != nil {
			return nil, err
		}
		answer[i] = m.GetPaths()
	}
	return toJSON(answer), nil
}

// listOf returns the call of the built-in function that runs steps as one transaction.
func listOf(steps []step) txn.TypedStep[*rkcyv1.ResultList] {
	calls := make([]txn.Step, len(steps))
	for i, s := range steps {
		calls[i] = s.typed().Step
	}
	return txnfunc.List(calls...)
}

// transfer calls the function for a transfer, and returns its receipt.
func (s service) transfer(ctx context.Context, in *wrapperspb.BytesValue) (*wrapperspb.BytesValue, error) {
	return rkcyimpl.Run(ctx, s.runner, transferStep, in)
}

func transferStep(in *wrapperspb.BytesValue) (none txn.TypedStep[*wrapperspb.BytesValue], _ error) {
	var t transfer
	if err := json.Unmarshal(in.GetValue(), &t); err != nil {
		return none, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	return t.invoke(), nil
}

// readStep returns the step of Read, which stands for a generated crud read. Its request is a step in JSON.
func readStep(in *wrapperspb.BytesValue) (none txn.TypedStep[*instance], _ error) {
	var s step
	if err := json.Unmarshal(in.GetValue(), &s); err != nil {
		return none, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	return s.typed().AsCaller(), nil
}

func (s service) read(ctx context.Context, in *wrapperspb.BytesValue) (*instance, error) {
	return rkcyimpl.Run(ctx, s.runner, readStep, in)
}

// RkcyMethods sends Transfer and Read down the path of generated methods, so that the suite covers both paths of the edge.
func (s service) RkcyMethods() (txn.Runner, map[string]rkcyimpl.Method) {
	return s.runner, map[string]rkcyimpl.Method{
		"Transfer": rkcyimpl.NewMethod(transferStep, false), "Read": rkcyimpl.NewMethod(readStep, false),
	}
}

// describe registers the service's descriptor, as generated code would.
func describe() error {
	bytesValue := proto.String(".google.protobuf.BytesValue")
	open := &descriptorpb.MethodOptions{}
	proto.SetExtension(open, edgev1.E_Method, &edgev1.MethodOptions{EndUsers: true})
	crud := &descriptorpb.MethodOptions{}
	proto.SetExtension(crud, rkcyv1.E_Crud, rkcyv1.Crud_READ)
	file, err := protodesc.NewFile(&descriptorpb.FileDescriptorProto{
		Name: proto.String(protoFile), Package: proto.String("chaos"), Syntax: proto.String("proto3"),
		Dependency: []string{"google/protobuf/wrappers.proto", "rkcy/v1/txn.proto"},
		Service: []*descriptorpb.ServiceDescriptorProto{{
			Name: proto.String("Ledger"),
			Method: []*descriptorpb.MethodDescriptorProto{
				{Name: proto.String("Run"), InputType: bytesValue, OutputType: bytesValue},
				{Name: proto.String("Transfer"), InputType: bytesValue, OutputType: bytesValue, Options: open},
				{Name: proto.String("Read"), InputType: bytesValue, OutputType: proto.String(".rkcy.v1.UpdatePayload"), Options: crud},
			},
		}},
	}, protoregistry.GlobalFiles)
	if err != nil {
		return err
	}
	return protoregistry.GlobalFiles.RegisterFile(file)
}

func methodDesc[Out any](name string, handle func(context.Context, *wrapperspb.BytesValue) (Out, error)) grpc.MethodDesc {
	return grpc.MethodDesc{
		MethodName: name,
		Handler: func(srv any, ctx context.Context, decode func(any) error, chain grpc.UnaryServerInterceptor) (any, error) {
			in := &wrapperspb.BytesValue{}
			if err := decode(in); err != nil {
				return nil, err
			}
			call := func(ctx context.Context, in any) (any, error) { return handle(ctx, in.(*wrapperspb.BytesValue)) }
			if chain == nil {
				return call(ctx, in)
			}
			return chain(ctx, in, &grpc.UnaryServerInfo{Server: srv, FullMethod: "/" + serviceName + "/" + name}, call)
		},
	}
}

func register(r grpc.ServiceRegistrar, runner txn.Runner) {
	s := service{runner}
	r.RegisterService(&grpc.ServiceDesc{
		ServiceName: serviceName, HandlerType: (*any)(nil), Metadata: protoFile,
		Methods: []grpc.MethodDesc{methodDesc("Run", s.run), methodDesc("Transfer", s.transfer), methodDesc("Read", s.read)},
	}, s)
}

func table(concern string) string { return "chaos_" + concern }

func mapping(name string) rkcyimpl.Mapping {
	return rkcyimpl.Mapping{
		Concern: name, Table: table(name), New: newMessage,
		Columns: []rkcyimpl.Column{{Name: "id", Type: "text", Key: true}, {Name: "entries", Type: "text", NotNull: true}},
		Encode: func(row *rkcyimpl.Row, raw []byte) error {
			i := newMessage().(*instance)
			err := proto.Unmarshal(raw, i)
			row.Values = append(row.Values, rkcyimpl.Value{Kind: rkcyimpl.KindText, Bytes: i.GetValue()},
				rkcyimpl.Value{Kind: rkcyimpl.KindText, Bytes: []byte(strings.Join(i.GetPaths(), " "))})
			return err
		},
		Decode: func(v []any) (proto.Message, error) {
			id, _ := v[0].(string)
			text, ok := v[1].(string)
			if !ok {
				return nil, fmt.Errorf("the entries column has type %T, want string", v[1])
			}
			return &instance{Value: []byte(id), Paths: strings.Fields(text)}, nil
		},
	}
}

func application(r release) node.Application {
	sql := "-- +goose Up\n"
	app := node.Application{Name: "chaos", Functions: r.functions(), Services: []node.Service{{Register: register}}}
	for _, c := range concerns {
		d := definition(c)
		d.Mapping = mapping(c)
		app.Concerns = append(app.Concerns, d)
		sql += fmt.Sprintf("CREATE TABLE %s (id text PRIMARY KEY, entries text NOT NULL, rkcy_version bigint NOT NULL, "+
			"rkcy_time timestamptz NOT NULL);\n", table(c))
	}
	app.Migrations = fstest.MapFS{"00001_tables.sql": &fstest.MapFile{Data: []byte(sql)}}
	return app
}
