package pgtype

import (
	"slices"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// Range is the condition that Operand.SortKey lies between two ends, inclusively. An end is nil if there is none.
type Range struct {
	*Operand
	Low, High []byte
}

// SortKey returns the operand's value in an instance, in an encoding that compares bytewise.
func (o *Operand) SortKey(m protoreflect.Message) []byte {
	return o.field.appendSortKey(nil, o.Value(m))
}

// Range returns a range in which every matching instance lies, if there is one. It prefers one that has both ends.
func (f *Filter) Range() (_ Range, ok bool) {
	if len(f.ranges) == 0 {
		return Range{}, false
	}
	closed := slices.IndexFunc(f.ranges, func(r Range) bool { return r.Low != nil && r.High != nil })
	return f.ranges[max(closed, 0)], true
}

// narrow notes a comparison that every matching instance meets. Of several on one side, any will do.
func (f *Filter) narrow(o *Operand, operator string, want any) {
	i := slices.IndexFunc(f.ranges, func(r Range) bool { return r.Name == o.Name })
	if i < 0 {
		i = len(f.ranges)
		f.ranges = append(f.ranges, Range{Operand: o})
	}
	if end := o.field.appendSortKey(nil, want); operator[0] == '>' {
		f.ranges[i].Low = end
	} else {
		f.ranges[i].High = end
	}
}
