package pgtype

import (
	"cmp"
	"math"
	"strconv"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Fit sees every field of an instance after every write, and nearly all of them are normal already. This file recognizes
// the usual ones at a fraction of the cost of their Forms, which decide about all others.

// isUsual reports whether fit would accept the field of m, and leave it as it is. It may miss any such value.
func (d *described) isUsual(m proto.Message) bool {
	text := d.field.PeekText(m)
	switch {
	case text == "":
		return d.unit > 0 && d.isUsualTime(m)
	case d.usual.digits != nil:
		return areNaturals(text, d.usual.digits)
	}
	// A character column drops trailing spaces.
	return len(text) <= d.usual.bytes && text[len(text)-1] != ' ' && codec.IsPlainText(text)
}

// isUsualTime is isUsual for a column of a timestamp type.
func (d *described) isUsualTime(m proto.Message) bool {
	stamp := d.field.PeekTimestamp(m)
	return stamp.IsValid() && int64(stamp.GetNanos())%int64(d.unit) == 0 && len(stamp.ProtoReflect().GetUnknown()) == 0
}

// usualText holds the limits of the usual values of a string field. With the zero value, none is usual.
type usualText struct {
	// bytes is the length of a text column.
	bytes int
	// digits is nil unless all columns are integers. It holds the number of digits that always fit into each.
	digits []int
}

func usualTextOf(columns []*rkcyv1.Column) (u usualText) {
	for _, c := range columns {
		typ := typeParts.FindStringSubmatch(c.GetType())
		if typ == nil || typ[5] != "" || len(c.GetLabels()) > 0 {
			return usualText{}
		}
		length, _ := strconv.Atoi(typ[2])
		switch name := typ[1]; {
		case isInteger(name):
			u.digits = append(u.digits, (bits[name]-1)*3/10) // a bit holds more than 0.3 digits
		case len(columns) > 1 || kindOf(name) != Text:
			return usualText{}
		case name == "character":
			u.bytes = max(length, 1)
		default:
			u.bytes = cmp.Or(length, math.MaxInt)
		}
	}
	return u
}

// areNaturals reports whether text has one number for each element of digits, with at most that many digits. They must be
// separated by "/", and have neither signs nor leading zeros.
func areNaturals(text string, digits []int) bool {
	for i, most := range digits {
		n := wholeDigits(text)
		switch {
		case n == 0 || n > most:
			return false
		case n == len(text):
			return i == len(digits)-1
		case text[n] != '/':
			return false
		}
		text = text[n+1:]
	}
	return false
}
