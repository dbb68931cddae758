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

// Registry is a client of a Confluent schema registry. It is not safe for concurrent use. See
// https://docs.confluent.io/platform/current/schema-registry/fundamentals/serdes-develop/index.html#wire-format
type Registry struct {
	// URL is the base URL of the registry. It may include a user and a password.
	URL string
	ids map[string]int32 // schema IDs by subject and message type
}

// schema is the registry's JSON representation of a schema.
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

// frame prefixes a serialized message with the registry's header: a zero byte, the schema ID, and
// the index path of the message in its file.
func (r *Registry) frame(ctx context.Context, topic string, m protoreflect.MessageDescriptor, value []byte) ([]byte, error) {
	subject := topic + "-value"
	key := subject + " " + string(m.FullName())
	id, known := r.ids[key]
	if !known {
		var err error
		if id, _, err = r.register(ctx, subject, m.ParentFile()); err != nil {
			return nil, fmt.Errorf("register the schema of %s: %w", m.FullName(), err)
		}
		if r.ids == nil {
			r.ids = map[string]int32{}
		}
		r.ids[key] = id
	}
	var path []int64
	for d := m; d != nil; d, _ = d.Parent().(protoreflect.MessageDescriptor) {
		path = slices.Insert(path, 0, int64(d.Index()))
	}
	out := binary.BigEndian.AppendUint32([]byte{0}, uint32(id))
	if len(path) == 1 && path[0] == 0 {
		out = append(out, 0) // the wire format abbreviates the path of a file's first message as a single zero byte
	} else {
		out = binary.AppendVarint(out, int64(len(path)))
		for _, i := range path {
			out = binary.AppendVarint(out, i)
		}
	}
	return append(out, value...), nil
}

// register registers a file under a subject, after the files that it imports.
func (r *Registry) register(ctx context.Context, subject string, file protoreflect.FileDescriptor) (id int32, version int, err error) {
	plain := withoutOptions(file)
	s := schema{SchemaType: "PROTOBUF"}
	for i := range file.Imports().Len() {
		imported := file.Imports().Get(i)
		if strings.HasPrefix(imported.Path(), "google/protobuf/") || !slices.Contains(plain.GetDependency(), imported.Path()) {
			continue // the registry has the well-known types built in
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
	var response struct {
		ID      int32 `json:"id"`
		Version int   `json:"version"`
	}
	path := "/subjects/" + url.PathEscape(subject)
	if err := r.post(ctx, path+"/versions", s, &response); err != nil {
		return 0, 0, err
	}
	id = response.ID
	err = r.post(ctx, path, s, &response) // look up the version
	return id, response.Version, err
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
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return fmt.Errorf("schema registry: %w", err)
	}
	defer func() { _ = response.Body.Close() }()
	text, err := io.ReadAll(io.LimitReader(response.Body, 1<<20))
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", response.Status, text)
	}
	if err == nil {
		err = json.Unmarshal(text, out)
	}
	if err != nil {
		return fmt.Errorf("schema registry: %w", err)
	}
	return nil
}

// withoutOptions returns a file's descriptor without options, and without the imports that only
// options use.
func withoutOptions(file protoreflect.FileDescriptor) *descriptorpb.FileDescriptorProto {
	f := protodesc.ToFileDescriptorProto(file)
	f.Options, f.Service, f.Extension, f.PublicDependency, f.WeakDependency = nil, nil, nil, nil, nil
	used := map[string]bool{}
	var messages func([]*descriptorpb.DescriptorProto, protoreflect.MessageDescriptors)
	messages = func(list []*descriptorpb.DescriptorProto, of protoreflect.MessageDescriptors) {
		for i, m := range list {
			isMap := m.GetOptions().GetMapEntry()
			m.Options = nil
			if isMap {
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
			stripEnumOptions(m.GetEnumType())
			messages(m.GetNestedType(), of.Get(i).Messages())
		}
	}
	messages(f.GetMessageType(), file.Messages())
	stripEnumOptions(f.GetEnumType())
	f.Dependency = slices.DeleteFunc(f.Dependency, func(path string) bool { return !used[path] })
	return f
}

func stripEnumOptions(list []*descriptorpb.EnumDescriptorProto) {
	for _, e := range list {
		e.Options = nil
		for _, v := range e.GetValue() {
			v.Options = nil
		}
	}
}
