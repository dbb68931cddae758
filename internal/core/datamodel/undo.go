package datamodel

import (
	"bytes"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// builtInUndo returns the command to run for a saga's call of c, given the committed instance. That is c itself, unless
// the call undoes a delete. It returns an error if a built-in compensation would not restore exactly what its step has
// changed, or would discard the change of another transaction.
func (s *Concern) builtInUndo(v *rkcyv1.Visit, c *Command, call *rkcyv1.Step, committed *rkcyv1.Instance) (*Command, *txn.Error) {
	undone := txnstate.Compensates(v)
	switch {
	case call.GetOwner() != "": // the call maintains a constraint or an index
	case !txnstate.HasBuiltInUndo(undone):
	case c.Name == txn.CommandCreate:
		return s.restore, nil // ValidateCreate could reject the old value, or replace it with initial values
	case committed.GetVersion() == 0: // the delete fails by itself
	case committed.GetVersion() != txnstate.OwnVersion(undone) && !bytes.Equal(committed.GetValue(), undone.GetResult().GetValue()):
		return nil, txn.Errorf(errcode.FailedPrecondition,
			"another transaction, or a step without a compensation, has changed %s %q since the saga created it; "+
				"deleting it would discard that change", s.Definition.Name, call.GetKey())
	}
	return c, nil
}
