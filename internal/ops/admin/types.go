package admin

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/sensitive"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Messages creates empty messages of one Concern's types, into which the bytes in records are
// decoded.
type Messages struct {
	// Instance returns an empty instance.
	Instance func() proto.Message
	// KeyOf returns the key of an instance. It is set only for the application's own Concerns, which admins can edit.
	KeyOf func(proto.Message) string
	// Payload and Result map command names to functions that create an empty payload or result. The
	// maps do not include the built-in commands.
	Payload, Result map[string]func() proto.Message
}

// Types describes the messages of an application.
type Types struct {
	// Concerns maps the name of each Concern, including config Concerns, to its messages.
	Concerns  map[string]Messages
	Functions txnfunc.Set
	// revealed disables the masking of sensitive fields.
	revealed bool
}

// Revealed returns a copy of t that does not mask sensitive fields.
func (t Types) Revealed() Types {
	t.revealed = true
	return t
}

// For returns t as it applies to the client of a request, who may have revealed sensitive fields.
func (t Types) For(ctx context.Context) Types {
	t.revealed = t.revealed || access.Reveals(ctx)
	return t
}

// reveals reports whether the sensitive fields of m are shown.
func (t Types) reveals(m proto.Message) bool {
	return t.revealed && !access.HasSecret(m.ProtoReflect().Descriptor())
}

// hasSecret reports whether any Concern has a secret field, which bytes of an unknown type may then hold.
func (t Types) hasSecret() bool {
	for _, m := range t.Concerns {
		if access.HasSecret(m.Instance().ProtoReflect().Descriptor()) {
			return true
		}
	}
	return false
}

// payload returns an empty payload for a step, or nil if its command or function is unknown.
func (t Types) payload(s *rkcyv1.Step) proto.Message {
	if f := t.Functions.Find(s.GetFunction()); f != nil {
		return f.NewInput()
	}
	m, ok := t.Concerns[s.GetConcern()]
	if !ok {
		return nil
	}
	switch s.GetCommand() {
	case txn.CommandCreate, txn.CommandEnsure:
		return m.Instance()
	case txn.CommandUpdate, txn.CommandUpsert:
		return &rkcyv1.UpdatePayload{}
	case txn.CommandRead, txn.CommandDelete:
		return &rkcyv1.Empty{}
	case txn.CommandSchedule, txn.CommandCancel:
		return &rkcyv1.SchedulePayload{}
	}
	if own := m.Payload[s.GetCommand()]; own != nil {
		return own()
	}
	return nil
}

// result returns an empty result for a step, or nil if its command or function is unknown.
func (t Types) result(s *rkcyv1.Step) proto.Message {
	if f := t.Functions.Find(s.GetFunction()); f != nil {
		return f.NewResult()
	}
	m, ok := t.Concerns[s.GetConcern()]
	if !ok {
		return nil
	}
	switch s.GetCommand() {
	case txn.CommandCreate, txn.CommandUpdate, txn.CommandRead, txn.CommandDelete, txn.CommandUpsert, txn.CommandEnsure:
		return m.Instance()
	}
	if own := m.Result[s.GetCommand()]; own != nil {
		return own()
	}
	return nil
}

// InstanceName returns the name of a Concern's message, or "" if the Concern is unknown.
func (t Types) InstanceName(concern string) protoreflect.FullName {
	return proto.MessageName(t.instance(concern))
}

// ResultName returns the name of the message that a step's command or function returns, or "" if that is unknown.
func (t Types) ResultName(s *rkcyv1.Step) protoreflect.FullName {
	return proto.MessageName(t.result(s))
}

// commands returns the names of a Concern's commands.
func (t Types) commands(concern string) []string {
	return append(slices.Sorted(maps.Keys(t.Concerns[concern].Payload)), txn.CommandCreate, txn.CommandUpdate,
		txn.CommandRead, txn.CommandDelete, txn.CommandUpsert, txn.CommandEnsure, txn.CommandSchedule, txn.CommandCancel)
}

// returnsInstance reports whether a step's result has the type of its instance.
func (t Types) returnsInstance(s *rkcyv1.Step) bool {
	result, instance := t.result(s), t.instance(s.GetConcern())
	return result != nil && instance != nil && result.ProtoReflect().Descriptor() == instance.ProtoReflect().Descriptor()
}

func (t Types) instance(concern string) proto.Message {
	if m, ok := t.Concerns[concern]; ok {
		return m.Instance()
	}
	return nil
}

// expander converts a record to a JSON tree, and decodes the application's messages that the record
// holds as bytes.
type expander struct {
	types Types
	// concern names the Concern whose message type is used to decode instances.
	concern string
	// step determines the type of a result. It is nil if that is unknown.
	step *rkcyv1.Step
	// zeros includes the fields of application messages that have their zero values.
	zeros bool
}

// bytes decodes value into the given message, which is nil if the type is unknown. If decoding
// fails, the result contains the error and the raw bytes. The bytes are masked if the type has
// sensitive fields.
func (x expander) bytes(value []byte, to proto.Message) any {
	if to == nil {
		return x.untyped(value)
	}
	if err := proto.Unmarshal(value, to); err != nil {
		shown := raw(value)
		if !x.types.reveals(to) && sensitive.Has(to.ProtoReflect().Descriptor()) {
			shown = sensitive.MaskText
		}
		return map[string]any{"undecodable": shown, "error": fmt.Sprintf("not a %s: %v", to.ProtoReflect().Descriptor().FullName(), err)}
	}
	switch m := to.(type) {
	case *rkcyv1.UpdatePayload:
		out := map[string]any{"value": x.bytes(m.GetValue(), x.types.instance(x.concern))}
		if len(m.GetPaths()) > 0 {
			out["paths"] = m.GetPaths()
		}
		return out
	case *rkcyv1.StepList, *rkcyv1.ResultList, *rkcyv1.SchedulePayload, *rkcyv1.Delivery: // they hold application messages as bytes
		x.step = nil
		return x.message(m.ProtoReflect())
	}
	return x.appMessage(to)
}

// untyped formats bytes of unknown type, such as a result whose step is unknown, or a damaged record.
// They may hold sensitive fields, so they are masked unless there are no Types at all.
func (x expander) untyped(value []byte) any {
	if len(value) > 0 && len(x.types.Concerns) > 0 && (!x.types.revealed || x.types.hasSecret()) {
		return sensitive.MaskText
	}
	return raw(value)
}

func raw(value []byte) any {
	if len(value) == 0 {
		return ""
	}
	return "base64:" + base64.StdEncoding.EncodeToString(value)
}

// appMessage converts an application message to a JSON tree, and masks its sensitive fields unless
// they are revealed.
func (x expander) appMessage(m proto.Message) any {
	form := sensitive.Options{Zeros: x.zeros}
	show := form.Masked
	if x.types.reveals(m) {
		show = form.Revealed
	}
	out, err := show(m)
	if err != nil {
		return map[string]any{"error": err.Error()}
	}
	return out
}

// message converts a platform message to a JSON tree.
func (x expander) message(m protoreflect.Message) any {
	switch v := m.Interface().(type) {
	case *rkcyv1.ConfigVersion:
		x.concern = v.GetConcern()
	case *rkcyv1.Step:
		x.concern, x.step = v.GetConcern(), v
	case *rkcyv1.Response:
		x.concern, x.step = v.GetConcern(), logreader.CallOf(v)
	}
	out := map[string]any{}
	m.Range(func(fd protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		name := string(fd.Name())
		switch {
		case fd.IsMap():
			entries := map[string]any{}
			v.Map().Range(func(k protoreflect.MapKey, v protoreflect.Value) bool {
				entries[k.String()] = x.value(m, fd.MapValue(), v)
				return true
			})
			out[name] = entries
		case fd.IsList():
			list := make([]any, v.List().Len())
			for i := range list {
				list[i] = x.value(m, fd, v.List().Get(i))
			}
			out[name] = list
		default:
			out[name] = x.value(m, fd, v)
		}
		return true
	})
	return out
}

func (x expander) value(of protoreflect.Message, fd protoreflect.FieldDescriptor, v protoreflect.Value) any {
	switch fd.Kind() {
	case protoreflect.MessageKind:
		return x.message(v.Message())
	case protoreflect.EnumKind:
		if e := fd.Enum().Values().ByNumber(v.Enum()); e != nil {
			return string(e.Name())
		}
		return v.Enum()
	case protoreflect.BytesKind:
		return x.field(of, string(fd.Name()), v.Bytes())
	case protoreflect.Int64Kind:
		if name := string(fd.Name()); len(name) > 3 && name[len(name)-3:] == "_ms" && v.Int() > 0 && !isDuration(name) {
			return time.UnixMilli(v.Int()).UTC().Format("2006-01-02T15:04:05.000Z07:00")
		}
		return v.Int()
	default:
		return v.Interface()
	}
}

// isDuration reports whether a field whose name ends in _ms is a duration rather than a timestamp.
func isDuration(name string) bool {
	return strings.HasSuffix(name, "_retention_ms") || name == "duration_ms"
}

// field decodes a bytes field according to its name and the message that contains it.
func (x expander) field(of protoreflect.Message, name string, value []byte) any {
	if name == "id" || name == "txn_id" || name == "original_txn_id" {
		if id, err := txnstate.IDFromBytes(value); err == nil {
			return id.String()
		}
		return raw(value)
	}
	switch m := of.Interface().(type) {
	case *rkcyv1.Step:
		return x.bytes(value, x.types.payload(m))
	case *rkcyv1.Transaction: // its secret, which is not revealed even to an admin
		return sensitive.MaskText
	case *rkcyv1.StepResult:
		return x.bytes(value, x.types.result(x.step))
	case *rkcyv1.Instance, *rkcyv1.ConfigInstance, *rkcyv1.Change, *rkcyv1.Lock:
		return x.bytes(value, x.types.instance(x.concern))
	case *rkcyv1.Event:
		if found, err := protoregistry.GlobalTypes.FindMessageByURL(m.GetType()); err == nil {
			return x.bytes(value, found.New().Interface())
		}
		return x.untyped(value)
	case *rkcyv1.Response:
		var t proto.Message = &rkcyv1.Transaction{}
		switch name {
		case "calls":
			t = &rkcyv1.StepList{}
		case "value":
			return x.bytes(value, x.types.result(x.step))
		}
		if proto.Unmarshal(value, t) != nil {
			return x.untyped(value)
		}
		return x.message(t.ProtoReflect())
	case *rkcyv1.CallChange:
		t := &rkcyv1.Transaction{}
		if proto.Unmarshal(value, t) != nil {
			return sensitive.MaskText // it may have a secret
		}
		return x.message(t.ProtoReflect())
	case *rkcyv1.DeadLetter:
		if name == "key" {
			return text(value)
		}
		return x.deadLetterValue(m)
	}
	// Any other field may hold an application's message too, or a hash from which a short secret can be guessed.
	return x.untyped(value)
}

// failedStep returns the step whose handler or function has caused a dead letter, or nil if it has another cause.
func failedStep(q *rkcyv1.DeadLetter) *rkcyv1.Step {
	step := &rkcyv1.Step{}
	if len(q.GetTxnId()) == 0 || proto.Unmarshal(q.GetValue(), step) != nil || step.GetCommand()+step.GetFunction() == "" {
		return nil
	}
	return step
}

// deadLetterValue decodes the value of a dead letter, which is a process record or the step that has failed.
func (x expander) deadLetterValue(q *rkcyv1.DeadLetter) any {
	if step := failedStep(q); step != nil {
		return x.message(step.ProtoReflect())
	}
	record := &rkcyv1.ProcessRecord{}
	if err := proto.Unmarshal(q.GetValue(), record); err == nil && record.GetKind() != nil {
		return x.message(record.ProtoReflect())
	}
	return x.untyped(q.GetValue())
}

// Payload returns a step's payload as a JSON tree.
func (t Types) Payload(s *rkcyv1.Step) any {
	if size := s.GetOmittedPayloadBytes(); size > 0 {
		return fmt.Sprintf("(%d bytes, too large for the history)", size)
	}
	return expander{types: t, concern: s.GetConcern()}.bytes(s.GetPayload(), t.payload(s))
}

// Result returns a step's result as a JSON tree.
func (t Types) Result(s *rkcyv1.Step, r *rkcyv1.StepResult) any {
	return expander{types: t, concern: s.GetConcern()}.bytes(r.GetValue(), t.result(s))
}

// Describe returns the payload of a step and, if the step has succeeded, its result, each as a line of JSON.
func (t Types) Describe(s *rkcyv1.Step) (payload, result string) {
	if r := s.GetResult(); r != nil && r.GetError() == nil {
		result = canonical(t.Result(s, r))
	}
	return canonical(t.Payload(s)), result
}

// Value returns an instance as a JSON tree, or nil if instance is nil. A field is missing only if it is unset, which
// differs from zero.
func (t Types) Value(concern string, instance *rkcyv1.Instance) any {
	if instance == nil {
		return nil
	}
	return expander{types: t, concern: concern, zeros: true}.message(instance.ProtoReflect())
}

// Tree converts a JSON tree to a protobuf Value, and nil to nil. Integers beyond 2^53 become
// strings, because JSON readers would round them.
func Tree(v any) *structpb.Value {
	if v == nil {
		return nil
	}
	raw, err := json.Marshal(quoteLargeIntegers(v))
	if err != nil {
		return structpb.NewStringValue(err.Error())
	}
	out := &structpb.Value{}
	if err := out.UnmarshalJSON(raw); err != nil {
		return structpb.NewStringValue(err.Error())
	}
	return out
}

func quoteLargeIntegers(v any) any {
	const limit = 1 << 53
	switch v := v.(type) {
	case map[string]any:
		out := make(map[string]any, len(v))
		for k, e := range v {
			out[k] = quoteLargeIntegers(e)
		}
		return out
	case []any:
		out := make([]any, len(v))
		for i, e := range v {
			out[i] = quoteLargeIntegers(e)
		}
		return out
	case int64:
		if v > limit || v < -limit {
			return strconv.FormatInt(v, 10)
		}
	case uint64:
		if v > limit {
			return strconv.FormatUint(v, 10)
		}
	}
	return v
}

// ms returns t as Unix milliseconds, or 0 for the zero time.
func ms(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return quantity.FloorUnixMs(t)
}
