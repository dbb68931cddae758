//nolint:gosec // numbers are truncated as protobuf does it
package wire

import (
	"bytes"
	"fmt"
	"slices"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The decoders know only the usual fields, and allocate what belongs together at once. The library gets every
// other field, so a new one needs no change here.

// other has the library decode the current field.
func (r *reader) other(into proto.Message) {
	r.err = proto.UnmarshalOptions{Merge: true}.Unmarshal(r.field, into)
}

// text returns the current field of a message as a string: one of the known ones, if it is equal.
func (r *reader) text(of proto.Message, known ...string) string {
	for _, s := range known {
		if s == string(r.bytes) {
			return s
		}
	}
	if !utf8.Valid(r.bytes) {
		r.other(of) // for its error
	}
	return string(r.bytes)
}

// Names remembers the names of Concerns, commands and requests, so that each is allocated once. The zero value is
// ready. It is used by one goroutine.
type Names [256]string

// name is text for a field that has few different values.
func (r *reader) name(of proto.Message, names *Names) string {
	hash := uint8(0)
	for _, b := range r.bytes[:min(len(r.bytes), maxName)] {
		hash = hash*31 + b
	}
	name := r.text(of, names[hash])
	if r.err == nil && len(name) <= maxName {
		names[hash] = name
	}
	return name
}

const maxName = 128

// count returns how many fields with the current tag follow each other, the current one included.
func (r *reader) count() int {
	n, ahead := 1, reader{rest: r.rest}
	for ahead.next() && ahead.tag == r.tag {
		n++
	}
	return n
}

// add appends a new element to a repeated field, and returns it. spare has those that were allocated ahead.
func add[T any](r *reader, list *[]*T, spare *[]T) *T {
	if len(*spare) == 0 {
		*spare = make([]T, r.count())
		*list = slices.Grow(*list, len(*spare))
	}
	one := &(*spare)[0]
	*list, *spare = append(*list, one), (*spare)[1:]
	return one
}

// ensure returns the message in a field, a new one if it is not set.
func ensure[T any](field **T) *T {
	if *field == nil {
		*field = new(T)
	}
	return *field
}

// Change returns what proto.Unmarshal makes of a storage record, or an error. It shares bytes with raw,
// which must not be written to afterwards.
func Change(raw []byte) (*rkcyv1.Change, error) {
	c := &rkcyv1.Change{}
	if err := ChangeInto(c, raw); err != nil {
		return nil, err
	}
	return c, nil
}

// ChangeInto is Change for callers that reuse the message. It overwrites c, but nothing that c refers to.
func ChangeInto(c *rkcyv1.Change, raw []byte) error {
	*c = rkcyv1.Change{}
	r := reader{rest: raw}
	for r.next() {
		switch r.tag {
		case 1<<3 | sized:
			c.Key = r.text(c)
		case 2<<3 | sized:
			r.err = instance(r.bytes, ensure(&c.After))
		case 3<<3 | sized:
			c.TxnId = r.bytes
		case 4<<3 | varint:
			c.Attempt = uint32(r.number)
		case 5<<3 | varint:
			c.Visit = uint32(r.number)
		case 6<<3 | varint:
			c.EffectiveTimeMs = int64(r.number)
		case 7<<3 | varint:
			c.Cut = r.number
		case 8<<3 | sized:
			c.Before = r.bytes
		default:
			r.other(c)
		}
	}
	if r.err != nil {
		return fmt.Errorf("not a change: %w", r.err)
	}
	return nil
}

func instance(raw []byte, in *rkcyv1.Instance) error {
	r := reader{rest: raw}
	for r.next() {
		switch r.tag {
		case 1<<3 | sized:
			in.Value = r.bytes
		case 2<<3 | varint:
			in.Version = r.number
		default:
			r.other(in)
		}
	}
	return r.err
}

// responseTxn is the tag of Response.txn.
const responseTxn = 15<<3 | sized

// AppendTxn adds a serialized transaction to a serialized response.
func AppendTxn(response, txn []byte) []byte {
	return protowire.AppendBytes(protowire.AppendVarint(response, responseTxn), txn)
}

// Response is like Change, for a record of the response topic.
func Response(raw []byte) (*rkcyv1.Response, error) {
	var results []rkcyv1.StepResult
	out, r := &rkcyv1.Response{}, reader{rest: raw}
	for r.next() {
		switch r.tag {
		case 1<<3 | sized:
			out.TxnId = r.bytes
		case 2<<3 | fixed64:
			out.Edge = r.number
		case 4<<3 | sized:
			r.err = result(r.bytes, add(&r, &out.Results, &results))
		case 5<<3 | varint:
			out.Attempts = uint32(r.number)
		case 9<<3 | varint:
			out.Cut = r.number
		case responseTxn:
			out.Txn = r.bytes
		default:
			r.other(out)
		}
	}
	return out, r.err
}

func result(raw []byte, out *rkcyv1.StepResult) error {
	r := reader{rest: raw}
	for r.next() {
		switch r.tag {
		case 1<<3 | sized:
			out.Value = r.bytes
		case 2<<3 | varint:
			out.Version = r.number
		default:
			r.other(out)
		}
	}
	return r.err
}

// ProcessRecord returns what proto.Unmarshal makes of a record of a process topic, or an error. It shares nothing with
// raw, since a visit may wait for months. txn, unless it is nil, is the part of raw that has the transaction of a visit.
func ProcessRecord(raw []byte, names *Names) (record *rkcyv1.ProcessRecord, txn []byte, err error) {
	r := reader{rest: raw}
	if !r.next() || r.tag != 1<<3|sized || len(r.rest) > 0 {
		record = &rkcyv1.ProcessRecord{}
		return record, nil, proto.Unmarshal(raw, record)
	}
	all := &struct {
		record rkcyv1.ProcessRecord
		kind   rkcyv1.ProcessRecord_Visit
		visit  rkcyv1.Visit
	}{}
	record, v := &all.record, &all.visit
	record.Kind, all.kind.Visit = &all.kind, v
	for r.rest = r.bytes; r.next(); {
		switch r.tag {
		case 1<<3 | sized:
			if txn = r.bytes; v.Txn != nil { // it comes in pieces
				txn = nil
			}
			r.err = transaction(r.bytes, ensure(&v.Txn), names)
		case 2<<3 | varint:
			v.Attempt = uint32(r.number)
		case 10<<3 | varint:
			v.Cut = r.number
		default:
			r.other(v)
		}
	}
	return record, txn, r.err
}

func transaction(raw []byte, t *rkcyv1.Transaction, names *Names) error {
	var steps []rkcyv1.Step
	var visits []rkcyv1.VisitPlan
	var last, before *rkcyv1.Step
	r := reader{rest: raw}
	for r.next() {
		switch r.tag {
		case 1<<3 | sized:
			t.Id = bytes.Clone(r.bytes)
		case 2<<3 | varint:
			t.SubmitTimeMs = int64(r.number)
		case 3<<3 | varint:
			t.DeadlineMs = int64(r.number)
		case 4<<3 | varint:
			t.EffectiveTimeMs = int64(r.number)
		case 6<<3 | sized:
			r.err = replyTo(r.bytes, ensure(&t.ReplyTo))
		case 7<<3 | sized:
			s := add(&r, &t.Steps, &steps)
			r.err = step(r.bytes, s, last, before, names)
			last, before = s, last
		case 8<<3 | sized:
			r.err = plan(r.bytes, add(&r, &t.Visits, &visits))
		case 14<<3 | sized:
			t.Request = r.name(t, names)
		default:
			r.other(t)
		}
	}
	return r.err
}

func replyTo(raw []byte, to *rkcyv1.ReplyTo) error {
	r := reader{rest: raw}
	for r.next() {
		switch r.tag {
		case 1<<3 | varint:
			to.Partition = int32(r.number)
		case 2<<3 | fixed64:
			to.Edge = r.number
		default:
			r.other(to)
		}
	}
	return r.err
}

func plan(raw []byte, p *rkcyv1.VisitPlan) error {
	r := reader{rest: raw}
	for r.next() {
		if r.tag != 1<<3|sized || len(r.bytes) == 0 || slices.Max(r.bytes) >= 0x80 { // else each byte is a number
			r.other(p)
			continue
		}
		p.Steps = slices.Grow(p.Steps, len(r.bytes))
		for _, step := range r.bytes {
			p.Steps = append(p.Steps, uint32(step))
		}
	}
	return r.err
}

// step decodes s. It often has the key of a or b, the steps before it.
func step(raw []byte, s, a, b *rkcyv1.Step, names *Names) error {
	r := reader{rest: raw}
	for r.next() {
		switch r.tag {
		case 1<<3 | sized:
			s.Concern = r.name(s, names)
		case 2<<3 | sized:
			s.Key = r.text(s, a.GetKey(), b.GetKey())
		case 3<<3 | sized:
			s.Command = r.name(s, names)
		case 4<<3 | sized:
			s.Payload = bytes.Clone(r.bytes)
		case 5<<3 | varint:
			s.Access = rkcyv1.Access(r.number)
		default:
			r.other(s)
		}
	}
	return r.err
}
