package concern

import (
	"strings"
	"unicode"

	"golang.org/x/text/cases"
	"golang.org/x/text/unicode/norm"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/protocol/indextree"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Unique declares that no two instances have the same value in a field.
type Unique struct {
	// Field is the name of the field.
	Field string
	// Index is the name of the index Concern, which has one instance per reserved value.
	Index string
	// Value returns the value of the field. Empty values need not be unique.
	Value func(proto.Message) string
	// PartitionKey selects the partition key in the results of Value; see Definition.PartitionKey.
	PartitionKey int32
}

// Reference declares that an instance, the child, refers to another instance, its parent, which must exist when the
// reference is set.
type Reference struct {
	// Concern is the name of the parent's Concern.
	Concern string
	// Key returns the key of the parent, or "" if there is none.
	Key func(proto.Message) string
	// Index, if set, names the child's secondary index whose Value is Key. A parent cannot be deleted while its list
	// in that index has an entry. Without an index, nothing prevents the deletion.
	Index string
}

// Normalize returns the canonical form of a value. Unique fields that have the normalize option are
// compared in this form. "Zoe", "zoe" and " ZOE " have the same form, as do the different Unicode
// encodings of "é". Normalize applies NFKC and case folding, removes invisible characters, and
// trims and collapses whitespace. If the result would be empty, it returns value unchanged.
func Normalize(value string) string {
	seen := strings.Map(func(r rune) rune {
		if unicode.In(r, unicode.Cf, unicode.Variation_Selector) {
			return -1
		}
		return r
	}, norm.NFKC.String(value))
	out := strings.Join(strings.Fields(norm.NFKC.String(cases.Fold().String(seen))), " ")
	if out == "" {
		return value
	}
	return out
}

// Definition returns the definition of the index Concern. Only the platform runs commands on it.
func (u Unique) Definition() Definition {
	return Definition{
		Name:         u.Index,
		PartitionKey: u.PartitionKey,
		New:          func() proto.Message { return &rkcyv1.UniqueEntry{} },
		KeyOf:        func(m proto.Message) string { return m.(*rkcyv1.UniqueEntry).GetValue() }, //nolint:forcetypeassert // New returns this type
		Taken: func(ctx Context) error {
			return txn.Errorf(errcode.AlreadyExists, "%s %q is taken", u.Field, ctx.Key()).
				With(errdetail.Constraint, u.Index).With(errdetail.Field, u.Field)
		},
	}
}

// Lookup reads the instance that has a value in a unique field, given the name of the field's index Concern. valueOf is
// Unique.Value. Use the generated methods instead.
func Lookup[M proto.Message](tx txn.Tx, index, value string, read func(key string) txn.TypedStep[M], valueOf func(proto.Message) string) (none M, _ error) {
	// The error is the same for an instance that the caller may not see, or whose field is private.
	missing := func() error {
		return txn.Errorf(errcode.NotFound, "no %s has the unique value %q", read("").Concern, value)
	}
	if txnlimit.CheckKey(value) != nil {
		return none, missing()
	}
	entry, err := txn.Call(tx, txn.NewStep(index, value, txn.CommandLookup, rkcyv1.Access_ACCESS_READ, nil,
		func() *rkcyv1.UniqueEntry { return &rkcyv1.UniqueEntry{} })).Get()
	if err != nil {
		return none, err
	}
	if entry.GetOwner() == "" {
		return none, missing()
	}
	instance, err := txn.Call(tx, read(entry.GetOwner())).Get()
	if txn.CodeOf(err) == errcode.NotFound || err == nil && valueOf(instance) != value {
		return none, missing()
	}
	return instance, err
}

// Index declares a secondary index. For each value of the indexed fields, it keeps an ordered list of keys, of any
// length. The pages of that list are instances of a separate Concern, so a function that reads it locks it like any other
// instance, and sees no phantoms.
type Index struct {
	// Name is the name of the index Concern.
	Name string
	// Value returns the value of the indexed fields, which must be a valid key. An instance whose value is empty is
	// not indexed.
	Value func(proto.Message) string
	// PartitionKey selects the partition key in the results of Value; see Definition.PartitionKey.
	PartitionKey int32
	// Order, if set, returns the sort key of an instance. Sort keys are compared bytewise, and ties are sorted by key.
	// A command fails if it would store an instance whose sort key has more than 1,024 bytes.
	Order func(proto.Message) []byte
	// Layout describes Value and Order, and must change whenever their results do. The platform refuses to use lists
	// that were built with another layout.
	Layout string
	// Inputs returns the fields on which Value and Order depend, given a result of Value. If it is nil, the index cannot
	// be read with the rights of an end user.
	Inputs func(value string) []IndexInput
}

// IndexInput is a field on which an index depends.
type IndexInput = struct {
	// Field is the name of a top-level field. Value is empty, unless that is a string field that has this value in all
	// instances of a list.
	Field, Value string
}

// Position returns the value and the sort key under which the index lists an instance. The value is empty if the
// instance is nil or is not listed.
func (x Index) Position(instance proto.Message) (value string, order []byte) {
	if instance == nil {
		return "", nil
	}
	if value = x.Value(instance); value != "" && x.Order != nil {
		order = x.Order(instance)
	}
	return value, order
}

// Definition returns the definition of the index Concern, given that of the indexed Concern.
func (x Index) Definition(indexed Definition) Definition {
	return Definition{
		Name:         x.Name,
		IndexOf:      &indexed,
		PartitionKey: x.PartitionKey,
		New:          func() proto.Message { return &rkcyv1.IndexPage{} },
		KeyOf:        func(m proto.Message) string { return m.(*rkcyv1.IndexPage).GetValue() }, //nolint:forcetypeassert // New returns this type
	}
}

// Scan returns a step that reads the list for a value in the named index. The result reflects the earlier calls of the
// same transaction. Functions normally use a Range instead.
func Scan(index, value string, scan *rkcyv1.IndexScan) txn.TypedStep[*rkcyv1.IndexKeys] {
	return txn.NewStep(index, indextree.RootKey(value), txn.CommandScan, rkcyv1.Access_ACCESS_READ, scan,
		func() *rkcyv1.IndexKeys { return &rkcyv1.IndexKeys{} })
}
