package column

import (
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
)

// Index computes the positions of instances in a secondary index. It is safe for concurrent use.
type Index struct{ parsed func() *pgtype.SecondaryIndex }

// NewIndex returns the index that the message's ith index option declares. The option is parsed on first use, so
// NewIndex can initialize a package-level variable. The methods panic if the option is invalid, which the generator
// checks.
func NewIndex(of proto.Message, i int) Index {
	return Index{sync.OnceValue(func() *pgtype.SecondaryIndex {
		x, err := pgtype.NewSecondaryIndex(of.ProtoReflect().Descriptor(), i)
		if err != nil {
			panic("column: " + err.Error())
		}
		return x
	})}
}

// Value returns the key of the list that contains an instance, or "" if the instance is not indexed.
func (x Index) Value(m proto.Message) string { return x.parsed().Value(m) }

// ValueOf returns the key of the list for the given values of the indexed fields. A nil pointer stands for NULL.
func (x Index) ValueOf(values ...any) string { return x.parsed().ValueOf(values...) }

// Order returns the sort key of an instance.
func (x Index) Order(m proto.Message) []byte { return x.parsed().Order(m) }

// Bounds implements concern.Sorter.
func (x Index) Bounds(operator string, value any) (from, to []byte, err error) {
	return x.parsed().Bounds(operator, value)
}

// Inputs implements concern.Index.Inputs.
func (x Index) Inputs(value string) []struct{ Field, Value string } { return x.parsed().Inputs(value) }

// Layout returns a description that changes whenever the results of Value or Order do.
func (x Index) Layout() string { return x.parsed().Layout() }
