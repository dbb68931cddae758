package access

import (
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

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

// Removed returns the type of each instance that the filter has removed, unless that was empty anyway.
func (d *Decisions) Removed() (types []protoreflect.FullName) {
	for _, at := range d.list {
		if at.level == None && proto.Size(at.instance) > 0 {
			types = append(types, proto.MessageName(at.instance))
		}
	}
	return types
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
