package access

import (
	"cmp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	"github.com/rocketcycle/rocketcycle/pkg/txn/sensitive"
)

// PrepareUpdate checks the paths with which the end user c wants to copy fields of in to an instance, and returns the
// paths to apply. An empty list stands for every field that the caller may set. It may modify in. all has the rules of
// any instances within the instance.
//
// A client may send back all that it has read, so a field that it may not set is skipped if it is unchanged. Every
// decision rests on the instance as c would read it. Otherwise c could test guesses at a hidden value.
func (r *Rule) PrepareUpdate(all *Rules, c txn.Caller, instance, in proto.Message, paths []string) ([]string, error) {
	md := instance.ProtoReflect().Descriptor()
	if len(paths) == 0 {
		for i := range md.Fields().Len() {
			if fd := md.Fields().Get(i); r.isWritable(fd) && !r.isIdentity(fd) {
				paths = append(paths, string(fd.Name()))
			}
		}
	}
	if len(paths) == 0 { // an update without paths would replace the whole instance
		return nil, txn.Errorf(errcode.PermissionDenied, "end users may not set any field of a %s", md.Name())
	}
	v := r.viewOf(all, c, instance)
	var apply []string
	for _, path := range paths {
		name, _, nested := strings.Cut(path, ".")
		fd := fieldNamed(md, name)
		if fd == nil {
			return nil, txn.Errorf(errcode.InvalidArgument, "a %s has no field %q", md.Name(), name).With(errdetail.Field, path)
		}
		mayChange := r.isWritable(fd) || r.isIdentity(fd) // CheckChange checks the latter
		// Writing back what was read of a partly hidden field would erase the rest.
		if (!mayChange || v.mayHide(fd)) && equalAt(v.visible(), in.ProtoReflect(), path) {
			continue
		}
		setsMember := fd.ContainingOneof() != nil && (nested || in.ProtoReflect().Has(fd))
		if !mayChange || setsMember && v.mayDisplace(fd) {
			return nil, errField(fd, "end users may not change the field %s of a %s; leave it out, or send its current value",
				fd.Name(), md.Name())
		}
		if v.mayErase(fd, path) {
			return nil, errField(fd, "writing %s could erase a sensitive value that the caller does not see; "+
				"leave it out, or name only its other fields", path)
		}
		apply = append(apply, path)
	}
	if len(apply) > 0 {
		return apply, nil
	}
	// Nothing changes, but an update needs a path, so it assigns a field to itself.
	fd := cmp.Or(r.key, md.Fields().Get(0))
	in.ProtoReflect().Clear(fd)
	if stored := codec.Clone(instance).ProtoReflect(); stored.Has(fd) {
		in.ProtoReflect().Set(fd, stored.Get(fd))
	}
	return []string{string(fd.Name())}, nil
}

// view is an instance as an end user would read it.
type view struct {
	rule     *Rule
	all      *Rules
	caller   txn.Caller
	instance proto.Message
	level    Level
	// plan lists the fields that can contain instances, which have rules of their own.
	plan *plan
	// shown caches the result of visible.
	shown protoreflect.Message
}

func (r *Rule) viewOf(all *Rules, c txn.Caller, instance proto.Message) view {
	if all == nil {
		all = &Rules{}
	}
	return view{
		rule: r, all: all, caller: c, instance: instance, level: r.Level(c, instance),
		plan: all.planOf(instance.ProtoReflect().Descriptor()),
	}
}

// visible returns the fields that the end user sees. Most updates set only writable fields, and never need them.
func (v *view) visible() protoreflect.Message {
	if v.shown != nil {
		return v.shown
	}
	instance := v.instance
	if len(v.plan.fields) > 0 { // the application's predicates get the instances within it, and must not reach the stored one
		instance = codec.Clone(instance)
	}
	instance = txnlimit.WithoutUnknown(instance)
	if v.level < Full {
		instance = v.rule.Mask(instance)
	}
	v.shown, _ = v.all.filterFields(viewer{Caller: v.caller}, instance.ProtoReflect(), v.plan, false)
	return v.shown
}

// mayHide reports whether the view can lack some or all of a field's value.
func (v *view) mayHide(fd protoreflect.FieldDescriptor) bool {
	private := slices.Contains(v.rule.Private, fd) || slices.Contains(v.rule.partlyPrivate, fd)
	return v.level < Full && private || slices.Contains(v.plan.fields, fd)
}

// mayErase reports whether a path that begins with fd includes a nested sensitive field that the view lacks.
func (v *view) mayErase(fd protoreflect.FieldDescriptor, path string) bool {
	if v.level == Full || !slices.Contains(v.rule.partlyPrivate, fd) {
		return false
	}
	_, last, hidden := resolve(v.visible(), path)
	return hidden != nil || last != nil && holds(last, sensitive.Field)
}

// mayDisplace reports whether setting fd, which is in a oneof, could clear another member that end users may not change.
func (v *view) mayDisplace(fd protoreflect.FieldDescriptor) bool {
	oneof := fd.ContainingOneof()
	if current := v.visible().WhichOneof(oneof); current != nil {
		return current != fd && !v.rule.isWritable(current)
	}
	// The oneof looks empty. Whether it is must make no difference.
	for i := range oneof.Fields().Len() {
		if other := oneof.Fields().Get(i); other != fd && !v.rule.isWritable(other) && v.mayHide(other) {
			return true
		}
	}
	return false
}

// equalAt reports whether two messages of one type have the same value at a dotted path. It is false for an invalid path.
func equalAt(a, b protoreflect.Message, path string) bool {
	name, rest, nested := strings.Cut(path, ".")
	switch fd := fieldNamed(a.Descriptor(), name); {
	case fd == nil:
		return false
	case !nested:
		return a.Has(fd) == b.Has(fd) && (!a.Has(fd) || a.Get(fd).Equal(b.Get(fd)))
	case fd.Message() == nil || fd.IsList() || fd.IsMap():
		return false
	default:
		return equalAt(a.Get(fd).Message(), b.Get(fd).Message(), rest)
	}
}

// fieldNamed returns the field with the given .proto name or JSON name, or nil.
func fieldNamed(md protoreflect.MessageDescriptor, name string) protoreflect.FieldDescriptor {
	if fd := md.Fields().ByName(protoreflect.Name(name)); fd != nil {
		return fd
	}
	return md.Fields().ByJSONName(name)
}
