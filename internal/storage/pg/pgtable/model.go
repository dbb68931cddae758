package pgtable

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Model is the part of a mapping that is data, so that another program can use it. It is stored as JSON.
type Model struct {
	Concern    string `json:"concern"`
	Schema     string `json:"schema,omitempty"`
	Table      string `json:"table"`
	Existing   bool   `json:"existing,omitempty"`
	InsertOnly bool   `json:"insert_only,omitempty"`
	IsIndex    bool   `json:"is_index,omitempty"`
	// VersionColumns is stored as a suffix of Message; see versionColumnsSuffix.
	VersionColumns bool `json:"-"`

	Columns []rkcyimpl.Column `json:"columns"`
	Indexes []string          `json:"indexes,omitempty"`
	// Message names the type of the instances. Types is a FileDescriptorSet with that type and those of its fields.
	Message protoreflect.FullName `json:"message"`
	Types   []byte                `json:"types"`

	Desc protoreflect.MessageDescriptor `json:"-"`
}

// versionColumnsSuffix makes a model unreadable for format version 1, which would ignore a new key in the JSON, and take
// outdated versions from the instance table. Such a program stops at a model whose message it cannot find.
const versionColumnsSuffix = " with the option version_columns"

// ModelOf returns the model of a mapping, without Types.
func ModelOf(m rkcyimpl.Mapping) *Model {
	desc := m.New().ProtoReflect().Descriptor()
	return &Model{
		Concern: m.Concern, Schema: m.Schema, Table: m.Table, Existing: m.Existing, InsertOnly: m.InsertOnly, IsIndex: m.Index != nil,
		Columns: m.Columns, Indexes: m.Indexes, Message: desc.FullName(), Desc: desc, VersionColumns: m.VersionColumns,
	}
}

// Encode returns the stored form of m. It omits the messages that an instance cannot contain, so that it changes
// only with the Concern.
func (m Model) Encode() (raw []byte, err error) {
	files, used := map[string]protoreflect.FileDescriptor{}, map[protoreflect.FullName]bool{}
	var visit func(protoreflect.Descriptor)
	visit = func(d protoreflect.Descriptor) {
		if d == nil || d == d.ParentFile() || used[d.FullName()] {
			return
		}
		files[d.ParentFile().Path()], used[d.FullName()] = d.ParentFile(), true
		visit(d.Parent())
		if message, ok := d.(protoreflect.MessageDescriptor); ok {
			for i := range message.Fields().Len() {
				visit(message.Fields().Get(i).Message())
				visit(message.Fields().Get(i).Enum())
			}
		}
	}
	visit(m.Desc)
	set := &descriptorpb.FileDescriptorSet{}
	for _, path := range slices.Sorted(maps.Keys(files)) {
		f := protodesc.ToFileDescriptorProto(files[path])
		f.Service, f.Extension, f.SourceCodeInfo = nil, nil, nil
		f.MessageType = slices.DeleteFunc(f.MessageType, func(d *descriptorpb.DescriptorProto) bool {
			return !used[files[path].Package().Append(protoreflect.Name(d.GetName()))]
		})
		set.File = append(set.File, f)
	}
	m.Types, err = (proto.MarshalOptions{Deterministic: true}).Marshal(set)
	if err != nil {
		return nil, err
	}
	if m.VersionColumns {
		m.Message += versionColumnsSuffix
	}
	return json.Marshal(m)
}

// DecodeModel is the inverse of model.encode.
func DecodeModel(raw []byte) (*Model, error) {
	m, set := &Model{}, &descriptorpb.FileDescriptorSet{}
	if err := json.Unmarshal(raw, m); err != nil {
		return nil, err
	}
	if err := proto.Unmarshal(m.Types, set); err != nil {
		return nil, err
	}
	files, err := protodesc.FileOptions{AllowUnresolvable: true}.NewFiles(set)
	if err != nil {
		return nil, err
	}
	name, cut := strings.CutSuffix(string(m.Message), versionColumnsSuffix)
	m.Message, m.VersionColumns = protoreflect.FullName(name), cut
	d, _ := files.FindDescriptorByName(m.Message)
	m.Desc, _ = d.(protoreflect.MessageDescriptor)
	if m.Desc == nil {
		return nil, fmt.Errorf("message %s is missing", m.Message)
	}
	return m, nil
}

// TableName returns the quoted name of the model's table.
func (m *Model) TableName() string { return NameOf(rkcyimpl.Mapping{Schema: m.Schema, Table: m.Table}) }

// columnsOf returns the columns of a field, or nil unless it is stored as in a generated mapping.
func (m *Model) columnsOf(fd protoreflect.FieldDescriptor) (columns []rkcyimpl.Column) {
	options, _ := proto.GetExtension(fd.Options(), rkcyv1.E_Field).(*rkcyv1.FieldOptions)
	if options.GetTransient() || pgtype.CheckDescribed(fd) != nil {
		return nil
	}
	declared := pgtype.Described(fd)
	if declared == nil {
		declared = []*rkcyv1.Column{{Name: string(fd.Name()), Type: pgtype.Type(fd)}}
	}
	for _, d := range declared {
		i := slices.IndexFunc(m.Columns, func(c rkcyimpl.Column) bool { return c.Name == d.GetName() && c.Type == d.GetType() })
		if i < 0 {
			return nil
		}
		columns = append(columns, m.Columns[i])
	}
	return columns
}

// isGenerated reports whether columnsOf accounts for everything that the mapping stores. A field without columns is
// then not stored at all. Only the mappings of the platform's own Concerns can be written by hand.
func (m *Model) isGenerated() bool {
	n := 0
	for i := range m.Desc.Fields().Len() {
		n += len(m.columnsOf(m.Desc.Fields().Get(i)))
	}
	return n == len(m.Columns)
}

// nestedDifference describes how two versions of a field's type differ, at any depth.
type nestedDifference struct {
	// gained is a field that only the other version has, and lost one that it lacks. renamed is a field of the other
	// version whose number has another name in this one. Each is nil if there is none.
	gained, lost, renamed protoreflect.FieldDescriptor
	seen                  map[protoreflect.FullName]bool
}

// compare adds the differences between two messages, either of which may be nil.
func (d *nestedDifference) compare(own, other protoreflect.MessageDescriptor) {
	if own == nil || other == nil || d.seen[own.FullName()] {
		return
	}
	d.seen[own.FullName()] = true
	for i := range other.Fields().Len() {
		theirs := other.Fields().Get(i)
		switch mine := own.Fields().ByNumber(theirs.Number()); {
		case mine == nil && own.ReservedRanges().Has(theirs.Number()):
		case mine == nil:
			d.gained = theirs
		case mine.Name() != theirs.Name():
			d.renamed = theirs
		default:
			d.compare(mine.Message(), theirs.Message())
		}
	}
	for i := range own.Fields().Len() {
		if mine := own.Fields().Get(i); other.Fields().ByNumber(mine.Number()) == nil {
			d.lost = mine
		}
	}
}

// RecordedModels is what a database has said, at one time, about the releases that have used it.
type RecordedModels struct {
	// Number is that of the latest model, or 0 if there is none.
	Number int64
	// Others lists the models of other releases by Concern, from the latest to the earliest.
	Others map[string][]*Model
	// Own is the set of Concerns for which the program's own model is recorded.
	Own map[string]bool
	// Columns holds the existing columns, by quoted table name. It is empty if others is.
	Columns map[string][]string
}
