package changehandler

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
)

// Registry is a Confluent schema registry, which knows types by ids:
// https://docs.confluent.io/platform/current/schema-registry/fundamentals/serdes-develop/index.html#wire-format
// It is used by one goroutine.
type Registry struct {
	// URL may have a user and a password.
	URL string
	ids map[string]int32 // by subject and type
}

// schema is one as the registry has it.
type schema struct {
	Schema     string      `json:"schema"`
	SchemaType string      `json:"schemaType"`
	References []reference `json:"references,omitempty"`
}

type reference struct {
	Name    string `json:"name"`
	Subject string `json:"subject"`
	Version int    `json:"version"`
}

// frame returns a serialized message with what readers find its schema by: a zero, the id of the schema,
// and the place of the message in its file.
func (r *Registry) frame(ctx context.Context, topic string, m protoreflect.MessageDescriptor, value []byte) ([]byte, error) {
	subject := topic + "-value"
	key := subject + " " + string(m.FullName())
	id, known := r.ids[key]
	if !known {
		var err error
		if id, _, err = r.register(ctx, subject, m.ParentFile()); err != nil {
			return nil, fmt.Errorf("the schema of %s: %w", m.FullName(), err)
		}
		if r.ids == nil {
			r.ids = map[string]int32{}
		}
		r.ids[key] = id
	}
	var path []int64
	for d := protoreflect.Descriptor(m); ; d = d.Parent() {
		if _, ok := d.(protoreflect.MessageDescriptor); !ok {
			break
		}
		path = append([]int64{int64(d.Index())}, path...)
	}
	out := binary.BigEndian.AppendUint32([]byte{0}, uint32(id)) //nolint:gosec // as the registry gave it
	if len(path) == 1 && path[0] == 0 {
		out = append(out, 0) // the first message, in short
	} else {
		out = binary.AppendVarint(out, int64(len(path)))
		for _, i := range path {
			out = binary.AppendVarint(out, i)
		}
	}
	return append(out, value...), nil
}

// register makes a file, and those that it needs, known under a subject.
func (r *Registry) register(ctx context.Context, subject string, file protoreflect.FileDescriptor) (id int32, version int, err error) {
	plain := withoutOptions(file)
	s := schema{SchemaType: "PROTOBUF"}
	for i := range file.Imports().Len() {
		imported := file.Imports().Get(i)
		if strings.HasPrefix(imported.Path(), "google/protobuf/") || !slices.Contains(plain.GetDependency(), imported.Path()) {
			continue // the registry has the former
		}
		_, version, err := r.register(ctx, imported.Path(), imported.FileDescriptor)
		if err != nil {
			return 0, 0, err
		}
		s.References = append(s.References, reference{imported.Path(), imported.Path(), version})
	}
	raw, err := proto.MarshalOptions{Deterministic: true}.Marshal(plain)
	if err != nil {
		return 0, 0, err
	}
	s.Schema = base64.StdEncoding.EncodeToString(raw)
	var answer struct {
		ID      int32 `json:"id"`
		Version int   `json:"version"`
	}
	path := "/subjects/" + url.PathEscape(subject)
	if err := r.post(ctx, path+"/versions", s, &answer); err != nil {
		return 0, 0, err
	}
	id = answer.ID
	err = r.post(ctx, path, s, &answer) // which version that is
	return id, answer.Version, err
}

func (r *Registry) post(ctx context.Context, path string, in, out any) error {
	body, err := json.Marshal(in)
	if err != nil {
		return err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, strings.TrimSuffix(r.URL, "/")+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/vnd.schemaregistry.v1+json")
	answer, err := http.DefaultClient.Do(request)
	if err != nil {
		return fmt.Errorf("the schema registry: %w", err)
	}
	defer func() { _ = answer.Body.Close() }()
	text, err := io.ReadAll(io.LimitReader(answer.Body, 1<<20))
	if err == nil && answer.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", answer.Status, text)
	}
	if err == nil {
		err = json.Unmarshal(text, out)
	}
	if err != nil {
		return fmt.Errorf("the schema registry: %w", err)
	}
	return nil
}

// withoutOptions returns a file as other programs need it: without options, and without imports that only
// these need.
func withoutOptions(file protoreflect.FileDescriptor) *descriptorpb.FileDescriptorProto {
	f := protodesc.ToFileDescriptorProto(file)
	f.Options, f.Service, f.Extension, f.PublicDependency, f.WeakDependency = nil, nil, nil, nil, nil
	used := map[string]bool{}
	var messages func([]*descriptorpb.DescriptorProto, protoreflect.MessageDescriptors)
	messages = func(list []*descriptorpb.DescriptorProto, of protoreflect.MessageDescriptors) {
		for i, m := range list {
			isMap := m.GetOptions().GetMapEntry()
			if m.Options = nil; isMap {
				m.Options = &descriptorpb.MessageOptions{MapEntry: new(true)}
			}
			m.Extension = nil
			for j, field := range m.GetField() {
				field.Options = nil
				if other := of.Get(i).Fields().Get(j); other.Message() != nil {
					used[other.Message().ParentFile().Path()] = true
				} else if other.Enum() != nil {
					used[other.Enum().ParentFile().Path()] = true
				}
			}
			for _, o := range m.GetOneofDecl() {
				o.Options = nil
			}
			enums(m.GetEnumType())
			messages(m.GetNestedType(), of.Get(i).Messages())
		}
	}
	messages(f.GetMessageType(), file.Messages())
	enums(f.GetEnumType())
	var needed []string
	for _, path := range f.GetDependency() {
		if used[path] {
			needed = append(needed, path)
		}
	}
	f.Dependency = needed
	return f
}

func enums(list []*descriptorpb.EnumDescriptorProto) {
	for _, e := range list {
		e.Options = nil
		for _, v := range e.GetValue() {
			v.Options = nil
		}
	}
}
