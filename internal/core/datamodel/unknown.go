package datamodel

import (
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/protowalk"
	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A program preserves the Concerns and fields that only a newer release defines; see docs/design/releases.md.

// Placeholder returns the model of a Concern that the program does not define. With it, an engine ends the transactions
// that a newer program has left there, and keeps its timers. No command changes an instance.
// isIndex is true for an index Concern.
func Placeholder(name string, isIndex bool) *Concern {
	code := errcode.Unimplemented
	if isIndex { // the transaction can succeed once the index is no longer maintained
		code = errcode.Unavailable
	}
	s := &Concern{
		Definition: rkcyimpl.Concern{Name: name, New: func() proto.Message { return &emptypb.Empty{} }},
		traits:     modelapi.Traits{Name: name}, rule: &access.Rule{},
		undefined: txn.Errorf(code, "this program does not define the Concern %s%s", name, staffnote.New("run a release that does")),
	}
	s.instances = codec.TypeOf(s.Definition.New)
	// A call that an instance has scheduled may use only Concerns that the program does define.
	s.byName = map[string]*Command{
		txn.CommandSchedule:   {Name: txn.CommandSchedule, concern: s, raw: s.schedule},
		txnstate.CommandBind:  {Name: txnstate.CommandBind, concern: s, raw: bind},
		txn.CommandCancel:     {Name: txn.CommandCancel, concern: s, raw: cancel},
		txnstate.CommandClaim: {Name: txnstate.CommandClaim, concern: s, raw: claim},
	}
	return s
}

// hasUnknown reports whether a message contains unknown fields. In a stored instance, a newer program has written them.
func hasUnknown(m proto.Message) bool {
	in, _ := txnlimit.UnknownField(m)
	return in != nil
}

// gainsUnknown reports whether after has an unknown field that before lacks, or has with another value, or before is nil.
// It may come from another instance, but also from a client, for example inside an Any. The client could then set a field
// without the newer release's checks, or stop the storage workers with one that no release defines.
func gainsUnknown(before, after proto.Message) bool {
	if before == nil {
		return true
	}
	stored := unknownFields(before)
	for f := range unknownFields(after) {
		if stored[f] == 0 {
			return true
		}
	}
	return false
}

// unknownField is an encoded field, and the type of its message.
type unknownField struct {
	in  protoreflect.FullName
	raw string
}

// unknownFields counts the unknown fields of a message at any depth, except for reserved ones.
func unknownFields(m proto.Message) map[unknownField]int {
	fields := map[unknownField]int{}
	protowalk.EachMessage(m.ProtoReflect(), func(m protoreflect.Message) bool {
		for rest := m.GetUnknown(); len(rest) > 0; {
			number, _, size := protowire.ConsumeField(rest)
			if size < 0 {
				size = len(rest)
			}
			if !m.Descriptor().ReservedRanges().Has(number) {
				fields[unknownField{m.Descriptor().FullName(), string(rest[:size])}]++
			}
			rest = rest[size:]
		}
		return true
	})
	return fields
}

// cannotKnow reports whether the author of a command's new instance cannot have meant to clear unknown fields. That holds
// for this program's handlers, and for an update whose sender has the same schema. A transaction that calls a function
// has none, because any release may have run that function.
func cannotKnow(v *rkcyv1.Visit, c *Command, instance proto.Message) bool {
	return c.Name != txn.CommandUpdate || v.GetTxn().GetSchema() == codec.Schema(instance.ProtoReflect().Descriptor())
}

// keepUnknown looks for unknown fields of a stored instance that are missing from the same place in its successor. It
// copies them if restore is true. Otherwise it fails, because copying them could duplicate a value that was moved or spent.
func keepUnknown(s *Concern, stored *rkcyv1.Instance, after proto.Message, restore bool) error {
	before, _ := s.decode(stored, "") // cannot fail: the command has decoded it
	size := codec.Size(after)
	lost := eachPair(before.ProtoReflect(), after.ProtoReflect(), false, copyUnknown)
	copied := codec.Size(after) != size
	forbidden := copied && !restore && hasUnknown(before) // reserved fields may always be copied
	if lost == nil && (forbidden || copied && duplicates(before, after)) {
		lost = after.ProtoReflect().Descriptor()
	}
	return errNewer(s, lost)
}

// duplicates reports whether after has more copies of one of the unknown fields of before. That happens if a message
// has moved, and its fields were also copied to the one that has taken its place.
func duplicates(before, after proto.Message) bool {
	now := unknownFields(after)
	for f, n := range unknownFields(before) {
		if now[f] > n {
			return true
		}
	}
	return false
}

// copyUnknown is the function for eachPair that implements keepUnknown.
func copyUnknown(before, after protoreflect.Message) (lost protoreflect.Descriptor) {
	if len(after.GetUnknown()) == 0 {
		after.SetUnknown(before.GetUnknown())
	}
	before.Range(func(fd protoreflect.FieldDescriptor, was protoreflect.Value) bool {
		switch {
		case fd.IsList() && fd.Message() != nil && !restoreElements(was.List(), after.Get(fd).List()):
			lost = fd
		case fd.IsMap() && fd.MapValue().Message() != nil:
			// An entry that is gone may have been rebuilt under another key.
			if is := after.Get(fd).Map(); hasExtraEntry(was.Map(), is, true) && hasExtraEntry(is, was.Map(), false) {
				lost = fd
			}
		}
		return lost == nil
	})
	return lost
}

// hasExtraEntry reports whether m has a key that other lacks, and whose value does or does not contain unknown fields.
func hasExtraEntry(m, other protoreflect.Map, unknown bool) (found bool) {
	m.Range(func(key protoreflect.MapKey, value protoreflect.Value) bool {
		found = !other.Has(key) && hasUnknown(value.Message().Interface()) == unknown
		return !found
	})
	return found
}

// restoreElements replaces each element of after by an element of before that differs only in its unknown fields. Elements
// have no identity, so it returns false if one with unknown fields is gone, and another may be its changed copy.
func restoreElements(before, after protoreflect.List) bool {
	known := func(v protoreflect.Value) string {
		raw, _ := codec.Marshal(txnlimit.WithoutUnknown(v.Message().Interface())) // an invalid instance is refused later
		return string(raw)
	}
	// If the list was copied with its unknown fields, those elements need no match, and none is restored.
	copied := countUnknown(after) > 0
	skip := func(v protoreflect.Value) bool { return copied && hasUnknown(v.Message().Interface()) }
	unmatched := map[string][]protoreflect.Value{}
	for i := range before.Len() {
		if v := before.Get(i); !skip(v) {
			key := known(v)
			unmatched[key] = append(unmatched[key], v)
		}
	}
	changed := false
	for i := range after.Len() {
		if skip(after.Get(i)) {
			continue
		}
		if key := known(after.Get(i)); len(unmatched[key]) > 0 {
			after.Set(i, unmatched[key][0])
			unmatched[key] = unmatched[key][1:]
		} else {
			changed = true
		}
	}
	return !changed || countUnknown(after) >= countUnknown(before)
}

// countUnknown returns the number of messages in a list that contain unknown fields.
func countUnknown(list protoreflect.List) (n int) {
	for i := range list.Len() {
		if hasUnknown(list.Get(i).Message().Interface()) {
			n++
		}
	}
	return n
}

// filledOneof is a function for eachPair. It finds a oneof that seemed empty, and has been set. An unknown field may be
// its member, and would then override the new value when a newer program decodes it.
func filledOneof(before, after protoreflect.Message) protoreflect.Descriptor {
	oneofs := after.Descriptor().Oneofs()
	for i := range oneofs.Len() {
		o := oneofs.Get(i)
		if o.IsSynthetic() || before.WhichOneof(o) != nil || after.WhichOneof(o) == nil {
			continue
		}
		unknown := after.New()
		unknown.SetUnknown(after.GetUnknown())
		if hasUnknown(unknown.Interface()) {
			return o
		}
	}
	return nil
}

// eachPair calls fn for two states of a message, and for the messages that both have in the same place. It returns the
// first result of fn that is not nil. If lists is true, it pairs the elements of lists by position.
func eachPair(
	before, after protoreflect.Message, lists bool, fn func(before, after protoreflect.Message) protoreflect.Descriptor,
) protoreflect.Descriptor {
	found := fn(before, after)
	descend := func(was, is protoreflect.Value) bool {
		if found == nil && is.IsValid() && is.Message().IsValid() {
			found = eachPair(was.Message(), is.Message(), lists, fn)
		}
		return found == nil
	}
	before.Range(func(fd protoreflect.FieldDescriptor, was protoreflect.Value) bool {
		switch is := after.Get(fd); {
		case fd.Message() == nil, !after.Has(fd), fd.IsMap() && fd.MapValue().Message() == nil:
		case fd.IsMap():
			was.Map().Range(func(key protoreflect.MapKey, value protoreflect.Value) bool { return descend(value, is.Map().Get(key)) })
		case !fd.IsList():
			descend(was, is)
		case lists:
			for i := range min(was.List().Len(), is.List().Len()) {
				descend(was.List().Get(i), is.List().Get(i))
			}
		}
		return found == nil
	})
	return found
}

// errNewer returns the error for a change of d that could destroy an unknown field, or nil if d is nil.
func errNewer(s *Concern, d protoreflect.Descriptor) error {
	if d == nil {
		return nil
	}
	return txn.Errorf(errcode.Unimplemented,
		"this program cannot replace %s without losing fields that a newer release has stored in this %s; "+
			"change only some of its fields%s",
		d.FullName(), s.Definition.Name, staffnote.New("or run that release"))
}
