package bulkload

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/reload"
	"github.com/rocketcycle/rocketcycle/internal/core/handlerctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// Format settles what a file cannot say itself. A value that depends on an unset field is refused.
type Format struct {
	// DecimalMark is "." or ",". The other one then separates thousands.
	DecimalMark string
	// DateOrder is "dmy" or "mdy", for dates such as 04/03/2024.
	DateOrder string
	// Zone applies to times without an offset.
	Zone *time.Location
}

// File holds the instances to create.
type File struct {
	concern string
	rows    []row
	// order has the indexes of the rows in the order of their creation.
	order []int
}

// row is an instance in a file.
type row struct {
	// line is the number of the line on which it begins, from 1.
	line  int
	key   string
	value []byte
	// parents has the keys of the same Concern to which it refers.
	parents []string
	// tied is true if the row must be in the same transaction as the one before it in File.order.
	tied bool
}

// Rows returns the number of rows.
func (f *File) Rows() int { return len(f.rows) }

// reader is the state of Read.
type reader struct {
	concern rkcyimpl.Concern
	message protoreflect.MessageDescriptor
	key     key
	cells   cells
	bad     func(line int, err error)
	now     time.Time

	rows []row
	// index has the position in rows of each key.
	index    map[string]int
	failures int
}

func newReader(c rkcyimpl.Concern, s cells) *reader {
	message := c.New().ProtoReflect().Descriptor()
	return &reader{concern: c, message: message, key: keyOf(message), cells: s, now: time.Now(), index: map[string]int{}}
}

// Read decodes a file of instances of a Concern. It is JSON if it begins with a brace or a bracket, and otherwise CSV.
// Read calls bad for each row that is malformed or repeats a key, and then returns an error.
func Read(c rkcyimpl.Concern, data []byte, format Format, bad func(line int, err error)) (*File, error) {
	r := newReader(c, cells{Format: format})
	r.bad = bad
	text := reload.Text(data)
	if !bytes.Contains(text, []byte("\n")) { // Excel's "CSV (Macintosh)"
		text = bytes.ReplaceAll(text, []byte("\r"), []byte("\n"))
	}
	read := r.readCSV
	if startsJSON.Match(text) {
		read = r.readJSON
	}
	switch err := read(text); {
	case err != nil:
		return nil, err
	case r.failures > 0:
		return nil, errors.New("the file has invalid rows")
	case len(r.rows) == 0:
		return nil, errors.New("the file has no rows")
	}
	order, err := parentsFirst(r.rows, r.index)
	if err != nil {
		return nil, err
	}
	return &File{concern: c.Name, rows: r.rows, order: order}, nil
}

// draft is an instance whose cells are being read.
type draft struct {
	instance protoreflect.Message
	keyParts []string
}

func (r *reader) newDraft() draft {
	d := draft{instance: r.concern.New().ProtoReflect()}
	if len(r.key.parts) > 0 {
		d.keyParts = make([]string, len(r.key.parts))
	}
	return d
}

// add adds a row, or reports it if its cells had an error or it is invalid as a whole. It returns an error to end Read.
func (r *reader) add(line int, d draft, err error) error {
	if err == nil {
		err = r.keep(line, d)
	}
	if err == nil {
		return nil
	}
	r.bad(line, err)
	r.failures++
	if r.failures == maxFailures {
		return fmt.Errorf("the file has at least %d invalid rows", maxFailures)
	}
	return nil
}

func (r *reader) keep(line int, d draft) error {
	if err := r.key.join(d); err != nil {
		return err
	}
	instance := d.instance.Interface()
	key := strings.Clone(r.concern.KeyOf(instance)) // it would keep its whole line in memory
	if err := txnlimit.CheckKey(key); err != nil {
		return fmt.Errorf("%w; every row needs its own value of %s", err, r.key.field.Name())
	}
	// A resumed load could not tell the second row with a key from one that it has created already.
	if first, repeated := r.index[key]; repeated {
		return fmt.Errorf("the key %q is also on line %d; remove one of the rows, or change its key", key, r.rows[first].line)
	}
	value, err := codec.Marshal(instance) // before fit, whose defaults are for the transaction to set
	if err != nil {
		return err
	}
	if limit := txnlimit.InstanceBytes(txnlimit.MaxRecordBytes); len(value) > limit {
		return fmt.Errorf("the row has %d bytes, but an instance can have at most %d", len(value), limit)
	}
	if err := r.fit(key, instance); err != nil {
		return err
	}
	kept := row{line: line, key: key, value: value}
	for _, reference := range r.concern.References {
		if reference.Concern == r.concern.Name {
			kept.parents = append(kept.parents, strings.Clone(reference.Key(instance)))
		}
	}
	r.index[key] = len(r.rows)
	r.rows = append(r.rows, kept)
	return nil
}

// fit returns an error if the table could not store an instance. The create command would refuse it too, but only after
// the load has created other rows.
func (r *reader) fit(key string, instance proto.Message) error {
	if r.concern.Fit == nil {
		return nil
	}
	err := r.concern.Fit(r.now, instance)
	if err != nil && r.concern.ValidateCreate != nil { // it may supply what the row lacks
		if !r.validate(key, instance) {
			return nil
		}
		err = r.concern.Fit(r.now, instance)
	}
	if err == nil {
		return nil
	}
	field := r.message.Fields().ByName(protoreflect.Name(txn.AsError(err).Details[errdetail.Field]))
	canBeEmpty := field != nil && (field.HasPresence() || field.Kind() == protoreflect.StringKind) // unlike a zero
	if canBeEmpty && !instance.ProtoReflect().Has(field) {
		return fmt.Errorf("%s is empty, but the field is not optional; fill in a value", field.Name())
	}
	return err
}

// validate lets ValidateCreate modify an instance. It reports false if that panics, as it may without the configuration
// that only a processor has. Its verdict is left to the processor for the same reason.
func (r *reader) validate(key string, instance proto.Message) (returned bool) {
	defer func() { _ = recover() }()
	ctx := handlerctx.New(&handlerctx.Inputs{Effective: r.now}, r.concern.Name, key)
	_ = r.concern.ValidateCreate(concern.Context(ctx), instance)
	return true
}
