package engine

import (
	"bytes"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/indexlist"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The commands that maintain a secondary index. Both are idempotent.
const (
	commandInsert = "insert"
	commandRemove = "remove"
)

// commandRestrict fails unless a list is empty. It keeps a parent that has children from being deleted.
const commandRestrict = "restrict"

// isIndexUpdate reports whether s is a step created by updateIndexes.
func isIndexUpdate(s *rkcyv1.Step) bool {
	return s.GetOwner() != "" && (s.GetCommand() == commandInsert || s.GetCommand() == commandRemove)
}

// IndexCommands returns the names and message types of a Concern's built-in commands if it is a secondary index, and
// otherwise nil.
func IndexCommands(d concern.Definition) []concern.Command {
	if d.IndexOf == "" {
		return nil
	}
	entry, empty := func() proto.Message { return &rkcyv1.IndexEntry{} }, func() proto.Message { return &rkcyv1.Empty{} }
	return []concern.Command{
		{Name: commandInsert, NewPayload: entry, NewResult: empty},
		{Name: commandRemove, NewPayload: entry, NewResult: empty},
		{Name: commandRestrict, NewPayload: empty, NewResult: empty},
		{Name: concern.CommandScan, NewPayload: func() proto.Message { return &rkcyv1.IndexScan{} }, NewResult: func() proto.Message { return &rkcyv1.IndexKeys{} }},
	}
}

// indexRevision returns a number that grows whenever an index of the Concern is added or retired; see
// rkcyv1.Checkpoint. A count suffices, because a node does not start unless it has exactly the published unique fields
// and indexes, and these cannot be removed.
func (c *Concern) indexRevision() (revision uint32) {
	for range c.Commands.Definition.Unique {
		revision++
	}
	for _, x := range c.Commands.Definition.Indexes {
		if revision++; x.Retired {
			revision++
		}
	}
	return revision
}

// CheckIndexes returns an error if an earlier owner of a partition has maintained an index that the Concern lacks.
func (c *Concern) CheckIndexes(last Checkpoint) error {
	if c.Retired == nil && last.IndexRevision > c.indexRevision() {
		return txn.Errorf(errcode.FailedPrecondition,
			"a program with newer indexes of %s has served the partition, and this program would not maintain them; replace this process with the new program", c.Name())
	}
	return nil
}

// updateIndexes returns the steps that update the secondary indexes of a changed instance. A nil message means that
// the instance does not exist.
func (s *CommandSet) updateIndexes(key string, before, after proto.Message) (out []*rkcyv1.Step, _ *txn.Error) {
	for _, x := range s.Definition.Indexes {
		was, oldOrder := x.Position(before)
		is, newOrder := x.Position(after)
		if was == is && bytes.Equal(oldOrder, newOrder) {
			continue
		}
		if txnlimit.CheckKey(was) == nil {
			out = append(out, s.indexStep(x, key, commandRemove, was, oldOrder))
		}
		if is == "" {
			continue
		}
		if err := txnlimit.CheckKey(is); err != nil {
			return nil, txn.Errorf(errcode.InvalidArgument, "the fields of index %s must form a valid key: %w", x.Name, err).With(errdetail.Constraint, x.Name)
		}
		out = append(out, s.indexStep(x, key, commandInsert, is, newOrder))
	}
	return out, nil
}

// indexStep returns the step that inserts the instance with the given key into a list of x, or removes it.
func (s *CommandSet) indexStep(x concern.Index, key, command, value string, order []byte) *rkcyv1.Step {
	return &rkcyv1.Step{
		Concern: x.Name, Key: value, Command: command, Payload: marshal(&rkcyv1.IndexEntry{Order: order, Key: key}),
		Owner: protocol.OwnerOf(s.Definition.Name, key),
	}
}

// indexCommands returns the commands of an index Concern, given its built-in read. An empty list does not exist as an
// instance.
func (s *CommandSet) indexCommands(read *Command) map[string]*Command {
	return map[string]*Command{
		txn.CommandRead:        read,
		commandInsert:          {Name: commandInsert, run: editIndex(commandInsert, indexlist.Insert)},
		commandRemove:          {Name: commandRemove, run: editIndex(commandRemove, indexlist.Remove)},
		commandRestrict:        {Name: commandRestrict, readOnly: true, run: s.restrict},
		concern.CommandScan:    {Name: concern.CommandScan, readOnly: true, run: scanIndex},
		protocol.CommandRepair: {Name: protocol.CommandRepair, run: misplacedRepair},
	}
}

// editIndex returns the handler of a command that applies edit to a list.
func editIndex(command string, edit func(list, order []byte, key string) []byte) func(concern.Context, proto.Message, []byte) (proto.Message, proto.Message, error) {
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
func (s *CommandSet) checkList(instance proto.Message, limit int) *txn.Error {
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
