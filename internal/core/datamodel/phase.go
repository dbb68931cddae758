package datamodel

import (
	"bytes"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// checkPhases returns an error if a command would rely on an index that is not active, or would write without
// maintaining an index that others may read. See docs/design/indexes.md#adding-and-dropping-indexes.
func checkPhases(c *Command, call *modelapi.Call) *txn.Error {
	name, phases := c.concern.Definition.Name, call.Indexes
	reads := c.Name == indextree.CommandScan || c.Name == indextree.CommandLookup
	// A rebuild may be waiting for a repair, and finds any duplicate that it creates.
	reserves := call.Step.GetCommand() == txn.CommandCreate && call.Visit.GetTxn().GetCall().GetCommand() != txnstate.CommandRepair
	enforces := reserves || c.Name == commandRestrict
	if reads && !phases.IsActive(name) || enforces && phases.Rebuilding[name] {
		return txn.Errorf(errcode.Unavailable,
			"the index %s is not active, so it cannot be used yet; the command \"status\" shows its progress", name).
			With(errdetail.Backfill, name)
	}
	if index := phases.Lacking[name]; index != "" && !c.readOnly && c.raw == nil {
		return txn.Errorf(errcode.Unavailable,
			"this release lacks the index %s, so it cannot write %s until that index is closed; try again", index, name)
	}
	return nil
}

// isRedundant reports whether an added step reserves a unique value that its instance has already, or releases one that
// it does not have. Both happen while the index is incomplete. entry is nil if the value is free.
func isRedundant(c *Command, step *rkcyv1.Step, entry proto.Message) bool {
	_, key, added := strings.Cut(step.GetOwner(), "/")
	e, _ := entry.(*rkcyv1.UniqueEntry)
	owns := e != nil && e.GetOwner() == key
	return added && (c.Name == txn.CommandCreate && owns || c.Name == txn.CommandDelete && !owns)
}

// reindex implements txnstate.CommandReindex. The instance's current state decides whether the entry is added or removed,
// so the command is harmless however late it runs.
func reindex(s *Concern, call *modelapi.Call, out *modelapi.Effect) error {
	in, key := &rkcyv1.Reindex{}, call.Step.GetKey()
	if err := decodePayload(call.Step.GetPayload(), "payload", txnstate.CommandReindex, in); err != nil {
		return err
	}
	if err := s.open(call.Scratch.Heap(), call.Instance, key); err != nil {
		return err
	}
	command := func(belongs bool) string {
		if belongs {
			return txnstate.CommandInsert
		}
		return txnstate.CommandRemove
	}
	instance := call.Instance.Decoded
	for _, x := range s.Definition.Indexes {
		if x.Name == in.GetIndex() {
			value, order := IndexPosition(&x, instance)
			belongs := indextree.RootKey(value) == in.GetValue() && bytes.Equal(order, in.GetOrder())
			step := s.indexStep(call, x.Name, command(belongs), "", in.GetOrder())
			step.Key = in.GetValue() // it is the key of a root already
			out.Steps = append(out.Steps, step)
		}
	}
	for _, u := range s.Definition.Unique {
		if u.Index == in.GetIndex() {
			payload, _ := codec.Marshal(&rkcyv1.UniqueEntry{Value: in.GetValue(), Owner: key}) // cannot fail: both are valid text
			out.Steps = append(out.Steps, &rkcyv1.Step{
				Concern: u.Index, Key: in.GetValue(), Command: command(instance != nil && u.Value(instance) == in.GetValue()),
				Payload: payload, Owner: txnstate.OwnerOf(s.Definition.Name, key),
			})
		}
	}
	out.Result = []byte{}
	if len(out.Steps) == 0 || !call.Indexes.Maintains(in.GetIndex()) {
		return txn.Errorf(errcode.Unavailable, "this processor does not maintain an index %q of %s", in.GetIndex(), s.Definition.Name)
	}
	return nil
}
