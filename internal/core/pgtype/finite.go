package pgtype

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Numeric is a string field with a column of the type numeric, or of an array of it. PostgreSQL lets such a column hold
// NaN, and some also an infinity. A Form accepts them, because rows may have them already.
type Numeric struct {
	codec.Accessor
	// numeric says which of the field's columns have that type. Only a key has several.
	numeric []bool
	// fallback is the column's default.
	fallback string
}

// Numerics returns the numeric fields of a Concern's message.
func Numerics(md protoreflect.MessageDescriptor) (all []Numeric) {
	for i := range md.Fields().Len() {
		n := Numeric{Accessor: codec.AccessorOf(md.Fields().Get(i))}
		for _, c := range Described(n.Field) {
			n.numeric = append(n.numeric, strings.HasPrefix(c.GetType(), "numeric") && len(c.GetLabels()) == 0)
			n.fallback = c.GetDefault()
		}
		if n.Field.Kind() == protoreflect.StringKind && slices.Contains(n.numeric, true) {
			all = append(all, n)
		}
	}
	return all
}

// NotFinite reports whether a value of the field, which Fit has normalized, has NaN or an infinity. A default that the
// model declares does not count.
func (n *Numeric) NotFinite(text string) bool {
	if !namesSpecial(text) || text == n.fallback {
		return false
	}
	if len(n.numeric) == 1 {
		return true
	}
	parts, _ := txn.SplitKey(text, len(n.numeric)) // Fit rejects a malformed key
	for i, part := range parts {
		if n.numeric[i] && namesSpecial(part) {
			return true
		}
	}
	return false
}

// namesSpecial reports whether s contains NaN or Infinity.
func namesSpecial(s string) bool {
	for i := range len(s) {
		if s[i] > '9' { // most texts have no letter, and are too short for a search to pay
			return strings.Contains(s, "NaN") || strings.Contains(s, "Infinity")
		}
	}
	return false
}
