package model

import (
	"bytes"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/engine/seam"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/indexlist"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// commandRestrict fails unless a list is empty. It keeps a parent that has children from being deleted.
const commandRestrict = "restrict"

// IndexCommands returns the names and message types of a Concern's built-in commands if it is a secondary index, and
// otherwise nil.
func IndexCommands(d concern.Definition) []concern.Command {
	if d.IndexOf == "" {
		return nil
	}
	entry, empty := func() proto.Message { return &rkcyv1.IndexEntry{} }, func() proto.Message { return &rkcyv1.Empty{} }
	return []concern.Command{
		{Name: protocol.CommandInsert, NewPayload: entry, NewResult: empty},
		{Name: protocol.CommandRemove, NewPayload: entry, NewResult: empty},
		{Name: commandRestrict, NewPayload: empty, NewResult: empty},
		{Name: concern.CommandScan, NewPayload: func() proto.Message { return &rkcyv1.IndexScan{} }, NewResult: func() proto.Message { return &rkcyv1.IndexKeys{} }},
	}
}

// position is the place of an instance in an index; see concern.Index.Position.
type position struct {
	value string
	order []byte
}

// positions appends the position of an instance, which may be nil, in each of the Concern's indexes.
func (s *Concern) positions(to []position, instance proto.Message) []position {
	for i := range s.Definition.Indexes {
		value, order := s.Definition.Indexes[i].Position(instance)
		to = append(to, position{value, bytes.Clone(order)}) // the sort key may be a field that a handler then modifies
	}
	return to
}

// updateIndexes returns the steps that update the secondary indexes of a changed instance, given its earlier positions.
// A nil message means that the instance does not exist.
func (s *Concern) updateIndexes(key string, before []position, after proto.Message) (out []*rkcyv1.Step, _ error) {
	for i, x := range s.Definition.Indexes {
		was, oldOrder := before[i].value, before[i].order
		is, newOrder := x.Position(after)
		if was == is && bytes.Equal(oldOrder, newOrder) {
			continue
		}
		if txnlimit.CheckKey(was) == nil {
			out = append(out, s.indexStep(x, key, protocol.CommandRemove, was, oldOrder))
		}
		if is == "" {
			continue
		}
		if err := txnlimit.CheckKey(is); err != nil {
			return nil, txn.Errorf(errcode.InvalidArgument, "the fields of index %s must form a valid key: %w", x.Name, err).With(errdetail.Constraint, x.Name)
		}
		out = append(out, s.indexStep(x, key, protocol.CommandInsert, is, newOrder))
	}
	return out, nil
}

// indexStep returns the step that inserts the instance with the given key into a list of x, or removes it.
func (s *Concern) indexStep(x concern.Index, key, command, value string, order []byte) *rkcyv1.Step {
	payload, _ := codec.Marshal(&rkcyv1.IndexEntry{Order: order, Key: key}) // cannot fail: the key is valid
	return &rkcyv1.Step{
		Concern: x.Name, Key: value, Command: command, Payload: payload,
		Owner: protocol.OwnerOf(s.Definition.Name, key),
	}
}

// indexCommands returns the commands of an index Concern, given its built-in read. An empty list does not exist as an
// instance.
func (s *Concern) indexCommands(read *Command) map[string]*Command {
	return map[string]*Command{
		txn.CommandRead:        read,
		protocol.CommandInsert: {Name: protocol.CommandInsert, raw: s.editList},
		protocol.CommandRemove: {Name: protocol.CommandRemove, raw: s.editList},
		commandRestrict:        {Name: commandRestrict, readOnly: true, run: s.restrict},
		concern.CommandScan:    {Name: concern.CommandScan, readOnly: true, raw: s.scanList},
		protocol.CommandRepair: {Name: protocol.CommandRepair, run: misplacedRepair},
	}
}

// Field numbers of rkcyv1.IndexList.
const listValue, listEntries = 1, 2

// openList decodes the payload of a call into in, and returns the entries of its list. Lists are long, so the result
// aliases the stored bytes.
func (s *Concern) openList(call *seam.Call, in proto.Message) (entries []byte, _ error) {
	if err := decodePayload(call.Step.GetPayload(), "payload", call.Step.GetCommand(), in); err != nil {
		return nil, err
	}
	for raw := call.Instance.Current.GetValue(); len(raw) > 0; {
		number, kind, n := protowire.ConsumeField(raw)
		if n < 0 {
			return nil, txn.Errorf(errcode.DataLoss, "the stored %s %q cannot be decoded: %w", s.Definition.Name, call.Step.GetKey(), protowire.ParseError(n))
		}
		if number == listEntries && kind == protowire.BytesType {
			entries, _ = protowire.ConsumeBytes(raw[1:])
		}
		raw = raw[n:]
	}
	return entries, nil
}

// editList inserts an entry into a list, or removes it.
func (s *Concern) editList(call *seam.Call, out *seam.Effect) error {
	in, w, key := &rkcyv1.IndexEntry{}, call.Instance, call.Step.GetKey()
	old, err := s.openList(call, in)
	if err != nil {
		return err
	}
	var entry []byte
	if call.Step.GetCommand() == protocol.CommandInsert {
		entry = indexlist.Append(make([]byte, 0, 64), in.GetOrder(), in.GetKey())
	}
	before, after := indexlist.Cut(old, in.GetOrder(), in.GetKey())
	size := len(before) + len(entry) + len(after)
	w.Decoded, out.Result = nil, []byte{}
	if size == 0 {
		return s.write(call, nil, nil, nil, out)
	}
	value := call.Arena.Bytes(len(key) + size + 2*protocol.FieldOverhead)
	value = protowire.AppendString(protowire.AppendTag(value, listValue, protowire.BytesType), key)
	value = protowire.AppendVarint(protowire.AppendTag(value, listEntries, protowire.BytesType), uint64(size)) //nolint:gosec // a length
	value = append(append(append(value, before...), entry...), after...)
	if err := s.checkList(key, value[len(value)-size:], call.Limits.Instance); err != nil {
		return err
	}
	return s.write(call, value, nil, nil, out)
}

// checkList returns an error if the entries of a list are too long, given the size limit of an instance.
func (s *Concern) checkList(key string, entries []byte, limit int) error {
	if limit = indexlist.MaxBytes(limit); len(entries) > limit {
		return indexlist.TooLong(s.Definition.Name, key, indexlist.Len(entries), len(entries), limit)
	}
	return nil
}

// scanList returns the keys of a list.
func (s *Concern) scanList(call *seam.Call, out *seam.Effect) error {
	in := &rkcyv1.IndexScan{}
	entries, err := s.openList(call, in)
	if err != nil {
		return err
	}
	keys := &rkcyv1.IndexKeys{Keys: indexlist.Keys(entries, int(in.GetLimit()), in.GetDescending())}
	if out.Result, _, err = call.Arena.Encode(keys); err != nil {
		return txn.Errorf(errcode.Internal, "the result of %s cannot be serialized: %w", concern.CommandScan, err)
	}
	return nil
}
