package access

import (
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Decisions lists the levels that an end user has had for the instances in a message. Nothing else about that user has affected
// the filtered message, so another end user with the same levels can have it too.
type Decisions struct{ list []decision }

type decision struct {
	rule     *Rule
	instance proto.Message
	level    Level
}

// FilterRecording is like FilterResolving, but also returns its decisions, which refer to parts of m.
func (rs *Rules) FilterRecording(c txn.Caller, resolve Resolver, m proto.Message) (proto.Message, *Decisions, error) {
	v := viewer{Caller: c, resolution: &resolution{resolve: resolve}, decisions: &Decisions{}}
	m = rs.filterFor(v, m)
	if v.err != nil {
		return nil, nil, v.err
	}
	return m, v.decisions, nil
}

// HoldFor reports whether the end user c has the same levels. That costs far less than filtering the message.
func (d *Decisions) HoldFor(c txn.Caller, resolve Resolver) (bool, error) {
	for _, at := range d.list {
		member, err := resolve.Caller(c, at.rule, at.instance)
		if err != nil || at.rule.Level(member, at.instance) != at.level {
			return false, err
		}
	}
	return true, nil
}
