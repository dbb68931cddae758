package httprule

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	"github.com/rocketcycle/rocketcycle/internal/base/jsonfield"
	"github.com/rocketcycle/rocketcycle/internal/core/apijson"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Mask describes the update mask of a request message.
type Mask struct {
	// Field is the request's google.protobuf.FieldMask field.
	Field protoreflect.FieldDescriptor
	// Resource is the request's message field that the mask applies to.
	Resource protoreflect.FieldDescriptor
	// Keys lists the resource's key field and its fields that appear in an HTTP path. They identify the
	// instance, so they are never added to the mask.
	Keys []string
}

var maskName = (*fieldmaskpb.FieldMask)(nil).ProtoReflect().Descriptor().FullName()

// MaskOf returns the mask of a method's request. It returns nil unless the request has a FieldMask
// and exactly one other singular message field.
func MaskOf(method protoreflect.MethodDescriptor) *Mask {
	m := &Mask{}
	for i := range method.Input().Fields().Len() {
		switch fd := method.Input().Fields().Get(i); {
		case fd.IsList() || fd.IsMap() || fd.Message() == nil:
		case fd.Message().FullName() == maskName:
			m.Field = fd
		case m.Resource != nil:
			return nil
		default:
			m.Resource = fd
		}
	}
	if m.Field == nil || m.Resource == nil {
		return nil
	}
	fields := m.Resource.Message().Fields()
	for i := range fields.Len() {
		if options, _ := proto.GetExtension(fields.Get(i).Options(), rkcyv1.E_Field).(*rkcyv1.FieldOptions); options.GetKey() {
			m.Keys = append(m.Keys, fields.Get(i).TextName())
		}
	}
	for _, r := range All(method) {
		for _, name := range r.Variables() {
			if key, ok := strings.CutPrefix(name, m.Resource.TextName()+"."); ok {
				m.Keys = append(m.Keys, key)
			}
		}
	}
	return m
}

// Fill sets an empty mask to the resource fields that are present in the JSON request body. It
// needs the raw body because, after decoding, a field set to zero is indistinguishable from an
// omitted one.
func (m *Mask) Fill(in proto.Message, body []byte) {
	if m == nil || !m.empty(in) {
		return
	}
	var request map[string]json.RawMessage
	if json.Unmarshal(body, &request) != nil {
		return // the decoder reports the error
	}
	for _, name := range []string{m.Resource.TextName(), m.Resource.JSONName()} {
		if resource, ok := request[name]; ok {
			m.Name(in, resource)
			return
		}
	}
}

// Resolve replaces the JSON names in the mask that a client has sent with .proto names, which take precedence. It leaves
// unknown names for the method to report.
func (m *Mask) Resolve(in proto.Message) {
	if m == nil || m.empty(in) {
		return
	}
	mask := in.ProtoReflect().Mutable(m.Field).Message()
	paths := mask.Mutable(pathsOf(mask)).List()
	for i := range paths.Len() {
		md, names := m.Resource.Message(), strings.Split(paths.Get(i).String(), ".")
		for j := 0; j < len(names) && md != nil; j++ {
			// In a body, protojson has converted the name to snake case, whatever the field is called.
			camel := apijson.DefaultName(protoreflect.Name(names[j]))
			fd := cmp.Or(md.Fields().ByTextName(names[j]), md.Fields().ByJSONName(names[j]), md.Fields().ByJSONName(camel))
			if fd == nil {
				break
			}
			names[j] = fd.TextName()
			md = fd.Message()
		}
		paths.Set(i, protoreflect.ValueOfString(strings.Join(names, ".")))
	}
}

func (m *Mask) empty(in proto.Message) bool {
	mask := in.ProtoReflect().Get(m.Field).Message()
	return mask.Get(pathsOf(mask)).List().Len() == 0
}

// Name sets the mask to the fields that are present in the resource's JSON.
func (m *Mask) Name(in proto.Message, resource []byte) {
	var object map[string]any
	if json.Unmarshal(resource, &object) == nil {
		m.Set(in, named([]string{}, "", object, m.Resource.Message()))
	}
}

// Set sets the mask to paths, omitting m.Keys.
func (m *Mask) Set(in proto.Message, paths []string) {
	m.Replace(in, slices.DeleteFunc(slices.Clone(paths), func(p string) bool { return slices.Contains(m.Keys, p) }))
}

// Replace sets the mask to paths.
func (m *Mask) Replace(in proto.Message, paths []string) {
	request := in.ProtoReflect()
	request.Clear(m.Field)
	for _, p := range paths {
		mask := request.Mutable(m.Field).Message()
		mask.Mutable(pathsOf(mask)).List().Append(protoreflect.ValueOfString(p))
	}
}

// Paths returns the paths of the mask.
func (m *Mask) Paths(in proto.Message) (paths []string) {
	mask := in.ProtoReflect().Get(m.Field).Message()
	list := mask.Get(pathsOf(mask)).List()
	for i := range list.Len() {
		paths = append(paths, list.Get(i).String())
	}
	return paths
}

func pathsOf(mask protoreflect.Message) protoreflect.FieldDescriptor {
	return mask.Descriptor().Fields().ByName("paths")
}

// named appends the paths of the fields in object, descending into nested messages. A list or map
// is a single path. An empty nested message adds no path.
func named(paths []string, prefix string, object map[string]any, md protoreflect.MessageDescriptor) []string {
	for _, name := range slices.Sorted(maps.Keys(object)) {
		fd := jsonfield.Of(md, name)
		if fd == nil {
			continue
		}
		path := prefix + fd.TextName()
		inner, ok := object[name].(map[string]any)
		if ok && fd.Message() != nil && !fd.IsMap() && fd.Message().FullName().Parent() != "google.protobuf" {
			paths = named(paths, path+".", inner, fd.Message())
			continue
		}
		paths = append(paths, path)
	}
	return paths
}
