package importer

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Mapped describes the Concern of an imported table. It is built at run time from .proto
// descriptors, so it is available without generating and compiling code.
type Mapped struct {
	Mapping rkcyimpl.Mapping
	Fit     func(time.Time, proto.Message) error
	// Values names the Concerns that hold the values of the table's UNIQUE constraints.
	Values []string
}

// Load compiles a .proto file, and returns those of its Concerns that map to existing tables. The
// file must be inside the directory protos, which is the root for imports.
func Load(ctx context.Context, protos, file string) ([]Mapped, error) {
	name, err := filepath.Rel(protos, file)
	if err != nil || strings.HasPrefix(name, "..") {
		return nil, fmt.Errorf("%s is not in directory %s, which must contain the project's .proto files", file, protos)
	}
	request, err := compile.Compile(ctx, []string{protos}, filepath.ToSlash(name))
	if err != nil {
		return nil, err
	}
	files, err := protodesc.NewFiles(&descriptorpb.FileDescriptorSet{File: request.GetProtoFile()})
	if err != nil {
		return nil, err
	}
	desc, err := files.FindFileByPath(filepath.ToSlash(name))
	if err != nil {
		return nil, err
	}
	var out []Mapped
	for i := range desc.Messages().Len() {
		m := desc.Messages().Get(i)
		if options, _ := proto.GetExtension(m.Options(), rkcyv1.E_Concern).(*rkcyv1.ConcernOptions); options.GetExisting() {
			mapped, err := mappingOf(m, options)
			if err != nil {
				return nil, err
			}
			out = append(out, mapped)
		}
	}
	return out, nil
}

// mappingOf builds at run time the mapping that the generator would emit for a message.
func mappingOf(desc protoreflect.MessageDescriptor, options *rkcyv1.ConcernOptions) (Mapped, error) {
	newMessage := func() proto.Message { return dynamicpb.NewMessage(desc) }
	name := cmp.Or(options.GetName(), codegen.ConcernName(string(desc.Name())))
	m := rkcyimpl.Mapping{
		Concern: name, Table: options.GetTable(), Schema: options.GetSchema(), Existing: true,
		InsertOnly: options.GetInsertOnly(), VersionColumns: options.GetVersionColumns(), New: newMessage,
	}
	var numbers []protowire.Number
	var values []string
	for _, u := range options.GetUnique() {
		values = append(values, cmp.Or(u.GetName(), name+"_"+strings.Join(u.GetColumn(), "_")))
	}
	for i := range desc.Fields().Len() {
		fd := desc.Fields().Get(i)
		if err := pgtype.CheckDescribed(fd); err != nil {
			return Mapped{}, fmt.Errorf("field %s: %w", fd.FullName(), err)
		}
		field, _ := proto.GetExtension(fd.Options(), rkcyv1.E_Field).(*rkcyv1.FieldOptions)
		if field.GetTransient() {
			continue
		}
		numbers = append(numbers, fd.Number())
		described := pgtype.Described(fd)
		if described == nil {
			described = []*rkcyv1.Column{{Name: string(fd.Name()), Type: pgtype.Type(fd)}}
		}
		for _, c := range described {
			m.Columns = append(m.Columns, rkcyimpl.Column{
				Name: c.GetName(), Type: c.GetType(), Text: pgtype.Textual(fd), Key: field.GetKey(),
				NotNull: !field.GetKey() && (!pgtype.Nullable(fd) || c.GetNotNull()),
			})
		}
	}
	if err := pgtype.CheckConstraints(desc); err != nil {
		return Mapped{}, fmt.Errorf("message %s: %w", desc.FullName(), err)
	}
	codec := pgtype.NewCodec(newMessage, numbers...)
	m.Encode, m.Decode = codec.Encode, codec.Decode
	return Mapped{Mapping: m, Fit: pgtype.Fit(newMessage()), Values: values}, m.Validate()
}
