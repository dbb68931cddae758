package configset

import (
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/protofile"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Definition describes a config Concern. It has the same fields as rkcyimpl.ConfigConcern, so
// that one converts to the other.
type Definition struct {
	Name     string
	New      func() proto.Message
	KeyOf    func(proto.Message) string
	Validate func(proto.Message) error
}

// MaxBytes is the maximum total serialized size of the instances of one config Concern, which are published
// in a single Kafka record. The effective maximum is lower if the brokers' message size limit is below the
// default.
const MaxBytes = txnlimit.MaxRecordBytes

// check validates a set of instances and returns all errors. The callback at(i) returns the source
// location of instance i, as a Fault without a message.
func (d Definition) check(instances []proto.Message, at func(i int) protofile.Fault) protofile.Faults {
	var faults protofile.Faults
	fault := func(i int, format string, args ...any) {
		f := at(i)
		f.Message = fmt.Sprintf(format, args...)
		faults = append(faults, f)
	}
	seen := map[string]int{}
	size := 0
	for i, m := range instances {
		key := d.KeyOf(m)
		size += proto.Size(m) + len(key) + 16
		first, twice := seen[key]
		switch err := txnlimit.CheckKey(key); {
		case err != nil:
			fault(i, "%v", err)
		case twice && at(first).Line > 0:
			fault(i, "duplicate key %q, first used on line %d", key, at(first).Line)
		case twice:
			fault(i, "duplicate key %q", key)
		default:
			seen[key] = i
		}
		if d.Validate != nil {
			if err := d.Validate(m); err != nil {
				fault(i, "%v", reason(err))
			}
		}
	}
	if size > MaxBytes {
		f := protofile.Fault{Message: fmt.Sprintf("the set has about %d bytes; at most %d are allowed", size, MaxBytes)}
		if len(instances) > 0 {
			f.File = at(0).File
		}
		faults = append(faults, f)
	}
	return faults
}

// reason strips the code from a txn.Error, since it adds nothing to a validation message.
func reason(err error) error {
	if e, ok := errors.AsType[*txn.Error](err); ok {
		return errors.New(e.Message)
	}
	return err
}

// numbered returns the location of instance i for error messages, when only its index in the list
// is known.
func numbered(i int) protofile.Fault { return protofile.Fault{Path: fmt.Sprintf("[%d]", i)} }

// Parse decodes and validates the instances of a config Concern. data is a YAML or JSON list whose
// elements follow the protobuf JSON mapping of the Concern's message. file appears in error
// messages, and selects JSON if it ends in .json. The error has type protofile.Faults and lists
// every problem.
func Parse(d Definition, data []byte, file string) ([]proto.Message, error) {
	source := protofile.Parse(data, file)
	instances, places := source.List(d.New)
	faults := append(source.Faults, d.check(instances, func(i int) protofile.Fault { return places[i] })...)
	if err := faults.Err(); err != nil {
		return nil, err
	}
	return instances, nil
}
