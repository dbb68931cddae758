package concern

import (
	"strings"
	"unicode"

	"golang.org/x/text/cases"
	"golang.org/x/text/unicode/norm"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Relation says that a field of a child has the key of a parent.
type Relation struct {
	// Field is the name of the field, Parent that of the parent's Concern.
	Field, Parent string
	// ParentKey returns the field of a child; "" for a child without parent.
	ParentKey func(child proto.Message) string
	// Copy returns a message of the child's type with what the parent's
	// handlers may see of it.
	Copy func(child proto.Message) proto.Message
	// Fields, where set, has the numbers of the fields that ParentKey and Copy look at. A change of other
	// fields then costs no copies.
	Fields []protowire.Number
}

// Unique says that no two instances have the same value of a field.
type Unique struct {
	// Field is the name of the field, Index that of the Concern which has an
	// instance for every value that is taken.
	Field, Index string
	// Value returns the field; "" is not checked.
	Value func(proto.Message) string
}

// Reference says that an instance refers to another, which has to exist when it is changed to do
// so. It does not keep the other from being deleted later.
type Reference struct {
	// Concern is that of the other instance.
	Concern string
	// Key returns the key of the other instance; "" for none.
	Key func(proto.Message) string
}

// Normalize returns what unique values are compared by where their field says normalize:
// Zoe, zoe and " ZOE " give the same, and so do the forms in which Unicode writes é. That is
// NFKC, case folding, one space between words, and nothing that cannot be seen. Text of
// which nothing would be left stays as it is.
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

// Definition returns the definition of the Concern that has an instance for
// every value that is taken. Nobody but the platform visits it.
func (u Unique) Definition() Definition {
	return Definition{
		Name:  u.Index,
		New:   func() proto.Message { return &rkcyv1.UniqueEntry{} },
		KeyOf: func(m proto.Message) string { return m.(*rkcyv1.UniqueEntry).GetValue() }, //nolint:forcetypeassert // what New returns
		Taken: func(ctx Context) error {
			return txn.Errorf(errcode.AlreadyExists, "%s %q is taken", u.Field, ctx.Key()).
				With(errdetail.Constraint, u.Index).With(errdetail.Field, u.Field)
		},
	}
}
