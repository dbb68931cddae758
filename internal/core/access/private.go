package access

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/protowalk"
	"github.com/rocketcycle/rocketcycle/pkg/txn/sensitive"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file decides what a caller of level Shared does not see: the fields that the rule does not list, and the
// sensitive ones at any depth. An instance within an instance is left to its own rule.

// wholeSuffix follows a name in Visibility.shows to include the sensitive values within that field.
const wholeSuffix = ".*"

// hide sets the private fields of r from the option shows, which is nil if the rule has none.
func (p *parser) hide(r *Rule, shows *string) {
	listed, whole := p.shown(shows)
	for i := range p.message.Fields().Len() {
		fd := p.message.Fields().Get(i)
		switch {
		case r.alwaysShows(fd):
		case shows != nil && !slices.Contains(listed, fd):
			r.Private = append(r.Private, fd)
		case r.showsOnlyOwners(): // the published rule stays as it is, so that an older release can still start
		case slices.Contains(whole, fd), shows != nil && sensitive.Field(fd):
		case sensitive.Field(fd):
			r.Private = append(r.Private, fd)
		case holds(fd, maybeSensitive):
			r.partlyPrivate = append(r.partlyPrivate, fd)
			r.nestsSensitive = r.nestsSensitive || holds(fd, sensitive.Field)
		}
	}
}

// shown returns the fields in the option shows, which may be nil, and those of them that have wholeSuffix.
func (p *parser) shown(shows *string) (listed, whole []protoreflect.FieldDescriptor) {
	if shows == nil || strings.TrimSpace(*shows) == "" {
		return nil, nil
	}
	var names []string
	isWhole := map[string]bool{}
	for item := range strings.SplitSeq(*shows, ",") {
		name, hasSuffix := strings.CutSuffix(strings.TrimSpace(item), wholeSuffix)
		names, isWhole[name] = append(names, name), hasSuffix
	}
	listed = p.fields("shows", names)
	for _, fd := range listed {
		if !isWhole[string(fd.Name())] {
			if isSensitiveTwice(fd) {
				p.errorf("visibility.shows names %q, which is sensitive and has sensitive values within it; "+
					"write %q to show them all, or remove it", fd.Name(), string(fd.Name())+wholeSuffix)
			}
			continue
		}
		if !holds(fd, maybeSensitive) { // it would silently show the sensitive values that are added later
			p.errorf("visibility.shows names %q, which has no sensitive value; remove the %s", string(fd.Name())+wholeSuffix, wholeSuffix)
		}
		whole = append(whole, fd)
	}
	return listed, whole
}

// isSensitiveTwice reports whether fd is sensitive, and so may be a value within it. Such a field cannot be shown in part.
func isSensitiveTwice(fd protoreflect.FieldDescriptor) bool {
	return sensitive.Field(fd) && holds(fd, func(inner protoreflect.FieldDescriptor) bool { return inner != fd && maybeSensitive(inner) })
}

// alwaysShows reports whether fd is the key or the tenant, which everyone who sees an instance knows.
func (r *Rule) alwaysShows(fd protoreflect.FieldDescriptor) bool {
	return fd == r.key || fd == r.TenantColumn.Field
}

func (r *Rule) showsOnlyOwners() bool {
	return len(r.Owner) > 0 && !r.Public && !r.Custom && len(r.readers) == 0
}

// refuseReplaced reports a rule that has the options which shows has replaced. Ignoring them would publish its private fields.
func (p *parser) refuseReplaced(r *Rule, v *rkcyv1.Visibility) {
	if len(v.GetPrivate())+len(v.GetShowSensitive()) == 0 {
		return
	}
	private, revealed := p.fields("private", v.GetPrivate()), p.fields("show_sensitive", v.GetShowSensitive())
	var names []string
	for i := range p.message.Fields().Len() {
		fd := p.message.Fields().Get(i)
		switch isRevealed := slices.Contains(revealed, fd); {
		case r.alwaysShows(fd), slices.Contains(private, fd):
		case sensitive.Field(fd) && !isRevealed && !r.showsOnlyOwners():
		case isRevealed && !sensitive.Field(fd), isSensitiveTwice(fd):
			names = append(names, string(fd.Name())+wholeSuffix)
		default:
			names = append(names, string(fd.Name()))
		}
	}
	caution := ""
	if r.showsOnlyOwners() && CanBeSensitive(p.message) {
		caution = "before you let anyone but the owners see the instances, take the sensitive fields off the list; for now, "
	}
	p.errorf("visibility must list the fields that others see, so that a new field is private; "+
		"%sreplace private and show_sensitive with shows: %q", caution, strings.Join(names, ", "))
}

func maybeSensitive(fd protoreflect.FieldDescriptor) bool {
	return sensitive.Field(fd) || protowalk.IsAny(fd)
}

// holds reports whether match is true for fd, or for a field at any depth within it that is not part of an instance.
func holds(fd protoreflect.FieldDescriptor, match func(protoreflect.FieldDescriptor) bool) bool {
	visited := map[protoreflect.FullName]bool{}
	var search func(protoreflect.FieldDescriptor) bool
	search = func(fd protoreflect.FieldDescriptor) bool {
		if match(fd) {
			return true
		}
		d := fd.Message()
		if d == nil || visited[d.FullName()] || concernOptions(d) != nil {
			return false
		}
		visited[d.FullName()] = true
		for i := range d.Fields().Len() {
			if search(d.Fields().Get(i)) {
				return true
			}
		}
		return false
	}
	return search(fd)
}

// HasPrivate reports whether an instance can have a value that a caller of level Shared does not see.
func (r *Rule) HasPrivate() bool { return len(r.Private)+len(r.partlyPrivate) > 0 }

// IsPrivate reports whether a caller of level Shared does not see the field at a dotted path. isSensitive says whether
// a field on that path is sensitive.
func (r *Rule) IsPrivate(path string, isSensitive bool) bool {
	top, _, _ := strings.Cut(path, ".")
	isTop := func(fd protoreflect.FieldDescriptor) bool { return string(fd.Name()) == top }
	return slices.ContainsFunc(r.Private, isTop) || isSensitive && slices.ContainsFunc(r.partlyPrivate, isTop)
}

// Mask returns an instance as a caller of level Shared sees it: without its private fields. It does not modify
// the instance. The result shares memory with the instance, and may be the instance itself.
//
// Mask also drops unknown fields, which a newer program may have declared as private. It does not look for
// instances of other Concerns within the instance; Rules.Filter does.
func (r *Rule) Mask(instance proto.Message) proto.Message {
	m := instance.ProtoReflect()
	if len(m.GetUnknown()) == 0 && !r.needsMask(m) {
		return instance
	}
	return r.maskedCopy(m).Interface()
}

func (r *Rule) needsMask(m protoreflect.Message) bool {
	return slices.ContainsFunc(r.Private, m.Has) || slices.ContainsFunc(r.partlyPrivate, m.Has)
}

// maskedCopy is like Mask, but always returns a copy.
func (r *Rule) maskedCopy(m protoreflect.Message) protoreflect.Message {
	out := copyWithout(m, r.Private)
	if slices.ContainsFunc(r.partlyPrivate, out.Has) { // the copy is shallow, and nested messages are about to change
		out = proto.Clone(out.Interface()).ProtoReflect()
		r.clearPrivate(out)
	}
	return out
}

// clearPrivate is like Mask, but modifies the instance.
func (r *Rule) clearPrivate(m protoreflect.Message) {
	for _, fd := range r.Private {
		m.Clear(fd)
	}
	for _, fd := range r.partlyPrivate {
		if m.Has(fd) {
			clearSensitiveIn(fd, m.Get(fd))
		}
	}
}

// clearSensitiveIn clears the sensitive fields of the messages that a populated field holds.
func clearSensitiveIn(fd protoreflect.FieldDescriptor, v protoreflect.Value) {
	for _, inner := range messagesIn(fd, v) {
		clearSensitive(inner)
	}
}

func clearSensitive(m protoreflect.Message) {
	if m.Descriptor().FullName() == anyName {
		m.Set(m.Descriptor().Fields().ByNumber(anyValue), protoreflect.ValueOfBytes(packedWithoutSensitive(m)))
		return
	}
	if concernOptions(m.Descriptor()) != nil {
		return
	}
	m.Range(func(fd protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		if sensitive.Field(fd) {
			m.Clear(fd)
		} else {
			clearSensitiveIn(fd, v)
		}
		return true
	})
}

// packedWithoutSensitive returns the bytes of an Any without their sensitive fields. It returns bytes that it cannot
// decode as they are, because Rules.Filter removes such an Any.
func packedWithoutSensitive(m protoreflect.Message) []byte {
	inner, encoded := packedIn(m)
	if inner == nil || proto.Unmarshal(encoded, inner) != nil {
		return encoded
	}
	clearSensitive(inner.ProtoReflect())
	cleared, _ := proto.MarshalOptions{Deterministic: true}.Marshal(inner) // cannot fail: it has just been decoded
	return cleared
}
