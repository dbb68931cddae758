package access

import (
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Decisions describes the levels that an end user has had for the instances in a message. Nothing else about that user has affected
// the filtered message, so another end user with the same levels can have it too.
//
// Without a custom rule, a level depends only on the instance's tenant, and on whether it names the caller. One instance of each
// such class therefore stands for all, and checking another user takes no longer for 1,000 rows than for one.
type Decisions struct {
	list    []decision
	classes map[class]struct{}
	// name is that of the user, and names has those in the instances that give more rights.
	name  string
	names map[string]struct{}

	removed []protoreflect.FullName
}

type decision struct {
	rule     *Rule
	instance proto.Message
	level    Level
}

type class struct {
	rule              *Rule
	tenant            string
	isOwner, isMember bool
}

// add notes the level of the user with the given name for an instance.
func (d *Decisions) add(name string, rule *Rule, instance proto.Message, level Level) {
	if kind := proto.MessageName(instance); level == None && !slices.Contains(d.removed, kind) && proto.Size(instance) > 0 {
		d.removed = append(d.removed, kind)
	}
	if d.classes == nil {
		d.name, d.classes, d.names = name, map[class]struct{}{}, map[string]struct{}{}
	}
	if !rule.Custom {
		c, m := class{rule: rule, tenant: rule.TenantOf(instance)}, instance.ProtoReflect()
		if rule.ownersSeeMore() {
			for _, fd := range rule.Owner {
				c.isOwner = d.addName(m.Get(fd).String()) || c.isOwner
			}
		}
		if rule.HoldsMemberships() {
			c.isMember = d.addName(rule.Members.User.Of(m))
		}
		if _, known := d.classes[c]; known {
			return
		}
		d.classes[c] = struct{}{}
	}
	d.list = append(d.list, decision{rule, instance, level})
}

// addName notes a name in an instance, and reports whether it is the user's.
func (d *Decisions) addName(name string) bool {
	if name == "" { // it names nobody
		return false
	}
	d.names[name] = struct{}{}
	return name == d.name
}

// Removed returns the types of the instances that the filter has removed, unless those were empty anyway.
func (d *Decisions) Removed() []protoreflect.FullName { return d.removed }

// HoldFor reports whether the end user c sees the same. It may report false although c does.
func (d *Decisions) HoldFor(c txn.Caller, resolve Resolver) (bool, error) {
	_, namesOther := d.names[c.Name]
	_, namesUser := d.names[d.name]
	if c.Name != d.name && (namesOther || namesUser) { // the instances of a class then differ for c
		return false, nil
	}
	for _, at := range d.list {
		member, err := resolve.Caller(c, at.rule, at.instance)
		if err != nil {
			return false, err
		}
		level := at.rule.Level(member, at.instance)
		if bothSeeAll := min(level, at.level) > None && !at.rule.HasPrivate(); level != at.level && !bothSeeAll {
			return false, nil
		}
	}
	return true, nil
}
