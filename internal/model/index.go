package model

import (
	"bytes"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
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
	for _, x := range s.Definition.Indexes {
		value, order := x.Position(instance)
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
		protocol.CommandInsert: {Name: protocol.CommandInsert, run: editIndex(protocol.CommandInsert, indexlist.Insert)},
		protocol.CommandRemove: {Name: protocol.CommandRemove, run: editIndex(protocol.CommandRemove, indexlist.Remove)},
		commandRestrict:        {Name: commandRestrict, readOnly: true, run: s.restrict},
		concern.CommandScan:    {Name: concern.CommandScan, readOnly: true, run: scanIndex},
		protocol.CommandRepair: {Name: protocol.CommandRepair, run: misplacedRepair},
	}
}

// editIndex returns the handler of a command that applies edit to a list.
func editIndex(command string, edit func(list, order []byte, key string) []byte) runFunc {
	return func(ctx concern.Context, instance proto.Message, raw []byte) (proto.Message, proto.Message, error) {
		in := &rkcyv1.IndexEntry{}
		if err := decodePayload(raw, "payload", command, in); err != nil {
			return nil, nil, err
		}
		old, _ := instance.(*rkcyv1.IndexList)
		list := edit(old.GetEntries(), in.GetOrder(), in.GetKey())
		if len(list) == 0 {
			return nil, &rkcyv1.Empty{}, nil
		}
		return &rkcyv1.IndexList{Value: ctx.Key(), Entries: list}, &rkcyv1.Empty{}, nil
	}
}

// checkList returns an error if instance is a list that is too long, given the size limit of an instance.
func (s *Concern) checkList(instance proto.Message, limit int) *txn.Error {
	list, _ := instance.(*rkcyv1.IndexList)
	if entries, limit := list.GetEntries(), indexlist.MaxBytes(limit); list != nil && len(entries) > limit {
		return indexlist.TooLong(s.Definition.Name, list.GetValue(), indexlist.Len(entries), len(entries), limit)
	}
	return nil
}

func scanIndex(_ concern.Context, instance proto.Message, raw []byte) (proto.Message, proto.Message, error) {
	in := &rkcyv1.IndexScan{}
	if err := decodePayload(raw, "payload", concern.CommandScan, in); err != nil {
		return nil, nil, err
	}
	list, _ := instance.(*rkcyv1.IndexList)
	return instance, &rkcyv1.IndexKeys{Keys: indexlist.Keys(list.GetEntries(), int(in.GetLimit()), in.GetDescending())}, nil
}
