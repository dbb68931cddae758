package pg

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A pending call stores two things by name: the fields in the mask of an update, and the roles of its caller. A renaming
// that is harmless for rows can therefore break it.

func fieldName(concern, name string) string { return "field " + concern + "." + name }

func roleName(name string) string { return "role " + name }

// changedNames returns the names of fields and roles that other releases have and the mappings lack, and the names of
// fields that the mappings give to another number.
func changedNames(r *pgtable.RecordedModels, mappings []rkcyimpl.Mapping) (lacking, moved []string) {
	for _, m := range mappings {
		now := m.New().ProtoReflect().Descriptor()
		// Only the latest meaning of a name counts, because the release that has introduced it has passed this check.
		seen := map[string]bool{}
		for _, other := range r.Others[m.Concern] {
			lacking = append(lacking, lackingRoles(other.Desc, now)...)
			for _, name := range maskNames(other.Desc) {
				switch is := maskField(now, name); {
				case seen[name]:
				case is == nil:
					lacking = append(lacking, fieldName(m.Concern, name))
				case r.Own[m.Concern]: // the pending updates may be this program's own
				case is.Number() != maskField(other.Desc, name).Number():
					moved = append(moved, fieldName(m.Concern, name))
				}
				seen[name] = true
			}
		}
	}
	slices.Sort(lacking)
	return slices.Compact(lacking), moved
}

// maskNames returns the names with which a path in an update mask can begin.
func maskNames(m protoreflect.MessageDescriptor) (names []string) {
	for i := range m.Fields().Len() {
		f := m.Fields().Get(i)
		names = append(names, string(f.Name()), f.JSONName())
	}
	return names
}

// maskField resolves a name as an update does. It returns nil if there is no such field.
func maskField(m protoreflect.MessageDescriptor, name string) protoreflect.FieldDescriptor {
	return cmp.Or(m.Fields().ByName(protoreflect.Name(name)), m.Fields().ByJSONName(name))
}

// lackingRoles returns the roles that only the old definition of a membership has. Package compat keeps the name of a
// role from moving to another number.
func lackingRoles(old, now protoreflect.MessageDescriptor) (lacking []string) {
	before, after := roleEnum(old), roleEnum(now)
	if before == nil || after == nil {
		return nil
	}
	for i := range before.Values().Len() {
		if name := before.Values().Get(i).Name(); after.Values().ByName(name) == nil {
			lacking = append(lacking, roleName(string(name)))
		}
	}
	return lacking
}

// roleEnum returns nil unless m is a membership whose role is an enum.
func roleEnum(m protoreflect.MessageDescriptor) protoreflect.EnumDescriptor {
	options, _ := proto.GetExtension(m.Options(), rkcyv1.E_Concern).(*rkcyv1.ConcernOptions)
	if role := m.Fields().ByName(protoreflect.Name(options.GetMembership().GetRole())); role != nil {
		return role.Enum()
	}
	return nil
}
