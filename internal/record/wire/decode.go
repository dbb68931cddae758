//nolint:gosec // numbers are truncated as in protobuf
package wire

import (
	"bytes"
	"fmt"
	"slices"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The decoders handle only the common fields, and combine related allocations. They pass all other
// fields to the protobuf library, so adding a field requires no change here.

// other decodes the current field with the protobuf library.
func (r *reader) other(into proto.Message) {
	r.err = proto.UnmarshalOptions{Merge: true}.Unmarshal(r.field, into)
}

// text returns the current field as a string. It avoids an allocation if the value equals one of
// the known strings.
func (r *reader) text(of proto.Message, known ...string) string {
	for _, s := range known {
		if s == string(r.bytes) {
			return s
		}
	}
	if !utf8.Valid(r.bytes) {
		r.other(of) // let the library produce the error
	}
	return string(r.bytes)
}

// Names interns the names of Concerns, commands and requests to avoid allocating them repeatedly.
// The zero value is ready to use. It is not safe for concurrent use.
type Names [256]string

// name returns the current field as a string, and interns it in the names table to avoid allocating it again. It
// suits fields with few distinct values.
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

// count returns the number of consecutive fields with the current tag, including the current field.
func (r *reader) count() int {
	n, ahead := 1, reader{rest: r.rest}
	for ahead.next() && ahead.tag == r.tag {
		n++
	}
	return n
}

// add appends a new element to a repeated field and returns it. It takes the element from *spare,
// which it refills in bulk.
func add[T any](r *reader, list *[]*T, spare *[]T) *T {
	if len(*spare) == 0 {
		*spare = make([]T, r.count())
		*list = slices.Grow(*list, len(*spare))
	}
	one := &(*spare)[0]
	*list, *spare = append(*list, one), (*spare)[1:]
	return one
}

// ensure returns the message in a field, allocating it if the field is nil.
func ensure[T any](field **T) *T {
	if *field == nil {
		*field = new(T)
	}
	return *field
}

// Change decodes a storage record, with the same result as proto.Unmarshal. The result aliases raw,
// which must not be modified afterward.
func Change(raw []byte) (*rkcyv1.Change, error) {
	c := &rkcyv1.Change{}
	if err := ChangeInto(c, raw); err != nil {
		return nil, err
	}
	return c, nil
}

// ChangeInto is like Change but decodes into c. It overwrites c without modifying anything that c
// pointed to.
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
			c.CutNumber = r.number
		case 8<<3 | sized:
			c.Before = r.bytes
		case 12<<3 | varint:
			c.Origin = rkcyv1.Origin(r.number)
		default:
			r.other(c)
		}
	}
	if r.err != nil {
		return fmt.Errorf("not a change record: %w", r.err)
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

// responseCalls is the number of the field Response.calls.
const responseCalls = 17

// Response decodes a record of the response topic, with the same result as proto.Unmarshal. The result aliases
// raw, which must not be modified afterward.
func Response(raw []byte) (*rkcyv1.Response, error) {
	out, r := &rkcyv1.Response{}, reader{rest: raw}
	for r.next() {
		switch r.tag {
		case 1<<3 | sized:
			out.TxnId = r.bytes
		case 2<<3 | fixed64:
			out.Edge = r.number
		case 4<<3 | sized:
			out.Value = r.bytes
		case 5<<3 | varint:
			out.Attempts = uint32(r.number)
		case 9<<3 | varint:
			out.CutNumber = r.number
		case 10<<3 | varint:
			out.Version = r.number
		case 19<<3 | sized:
			out.Function = r.text(out)
		case 20<<3 | sized:
			out.Concern = r.text(out)
		case 21<<3 | sized:
			out.Command = r.text(out)
		case 22<<3 | sized:
			out.Submitter = r.bytes
		case 23<<3 | varint:
			out.AsCaller = r.number != 0
		default:
			r.other(out)
		}
	}
	return out, r.err
}

// ProcessRecord decodes a process-topic record, with the same result as proto.Unmarshal. The
// decoded record does not alias raw, since a visit may be kept for months.
func ProcessRecord(raw []byte, names *Names) (record *rkcyv1.ProcessRecord, err error) {
	r := reader{rest: raw}
	if !r.next() || r.tag != 1<<3|sized || len(r.rest) > 0 {
		record = &rkcyv1.ProcessRecord{}
		return record, proto.Unmarshal(raw, record)
	}
	all := &struct {
		record rkcyv1.ProcessRecord
		kind   rkcyv1.ProcessRecord_Visit
		visit  rkcyv1.Visit
	}{}
	record, v := &all.record, &all.visit
	record.Kind, all.kind.Visit = &all.kind, v
	var steps, hints []rkcyv1.Step
	var participants []rkcyv1.Participant
	for r.rest = r.bytes; r.next(); {
		switch r.tag {
		case 1<<3 | sized:
			r.err = transaction(r.bytes, ensure(&v.Txn), names)
		case 2<<3 | varint:
			v.Attempt = uint32(r.number)
		case 3<<3 | varint:
			v.Visit = uint32(r.number)
		case 4<<3 | sized:
			r.err = step(r.bytes, add(&r, &v.Steps, &steps), names)
		case 5<<3 | sized:
			r.err = participant(r.bytes, add(&r, &v.Participants, &participants), names)
		case 6<<3 | varint:
			v.CheckIdempotency = r.number != 0
		case 10<<3 | varint:
			v.CutNumber = r.number
		case 11<<3 | sized:
			r.err = step(r.bytes, ensure(&v.Target), names)
		case 16<<3 | sized:
			r.err = step(r.bytes, add(&r, &v.Hints, &hints), names)
		case 17<<3 | varint:
			v.HotHints = uint32(r.number)
		default:
			r.other(v)
		}
	}
	return record, r.err
}

func transaction(raw []byte, t *rkcyv1.Transaction, names *Names) error {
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
			r.err = step(r.bytes, ensure(&t.Call), names)
		case 10<<3 | sized:
			r.err = idempotency(r.bytes, t, names)
		case 13<<3 | varint:
			t.Wire = uint32(r.number)
		case 14<<3 | sized:
			t.Request = r.name(t, names)
		case 15<<3 | sized:
			t.Caller = r.text(t)
		case 19<<3 | sized:
			t.CallerName = r.text(t)
		case 20<<3 | sized:
			t.CallerTenant = r.text(t)
		case 21<<3 | varint:
			t.EndUser = r.number != 0
		case transactionSecret<<3 | sized:
			t.Secret = bytes.Clone(r.bytes)
		default:
			r.other(t)
		}
	}
	return r.err
}

// idempotency decodes the field t.Idempotency. The message and its usual parts share one allocation.
func idempotency(raw []byte, t *rkcyv1.Transaction, names *Names) error {
	all := &struct {
		message     rkcyv1.Idempotency
		coordinator rkcyv1.Participant
		fingerprint [32]byte
		signature   [16]byte
	}{}
	if t.Idempotency == nil {
		t.Idempotency = &all.message
	}
	m, r := t.Idempotency, reader{rest: raw}
	for r.next() {
		switch r.tag {
		case 1<<3 | sized:
			m.Key = r.text(m)
		case 2<<3 | sized:
			m.Fingerprint = append(all.fingerprint[:0], r.bytes...)
		case 3<<3 | sized:
			if m.Coordinator == nil {
				m.Coordinator = &all.coordinator
			}
			r.err = participant(r.bytes, m.Coordinator, names)
		case 8<<3 | sized:
			m.Signature = append(all.signature[:0], r.bytes...)
		default:
			r.other(m)
		}
	}
	return r.err
}

func participant(raw []byte, p *rkcyv1.Participant, names *Names) error {
	r := reader{rest: raw}
	for r.next() {
		switch r.tag {
		case 1<<3 | sized:
			p.Topic = r.name(p, names)
		case 2<<3 | varint:
			p.Partition = int32(r.number)
		default:
			r.other(p)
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
		case 3<<3 | varint:
			to.Busy = r.number != 0
		default:
			r.other(to)
		}
	}
	return r.err
}

func step(raw []byte, s *rkcyv1.Step, names *Names) error {
	r := reader{rest: raw}
	for r.next() {
		switch r.tag {
		case 1<<3 | sized:
			s.Concern = r.name(s, names)
		case 2<<3 | sized:
			s.Key = r.text(s)
		case 3<<3 | sized:
			s.Command = r.name(s, names)
		case 4<<3 | sized:
			s.Payload = bytes.Clone(r.bytes)
		case 5<<3 | varint:
			s.Access = rkcyv1.Access(r.number)
		case 6<<3 | sized:
			s.Function = r.name(s, names)
		case 9<<3 | sized:
			r.err = stepResult(r.bytes, ensure(&s.Result))
		case 16<<3 | varint:
			s.AsCaller = r.number != 0
		default:
			r.other(s)
		}
	}
	return r.err
}

func stepResult(raw []byte, result *rkcyv1.StepResult) error {
	r := reader{rest: raw}
	for r.next() {
		switch r.tag {
		case 1<<3 | sized:
			result.Value = bytes.Clone(r.bytes)
		case 2<<3 | varint:
			result.Version = r.number
		default:
			r.other(result)
		}
	}
	return r.err
}
