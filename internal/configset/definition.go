package configset

import (
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/protofile"
	"github.com/rocketcycle/rocketcycle/internal/txnplan"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Definition describes a config Concern. It has the fields of
// concern.ConfigDefinition, and is converted from one.
type Definition struct {
	Name     string
	New      func() proto.Message
	KeyOf    func(proto.Message) string
	Validate func(proto.Message) error
}

// MaxBytes is the largest set, in wire form.
const MaxBytes = 4 << 20

// check finds what is wrong with a set. at returns a fault without a message,
// that says where an instance is from.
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
		switch err := txnplan.CheckKey(key); {
		case err != nil:
			fault(i, "%v", err)
		case twice && at(first).Line > 0:
			fault(i, "the key %q is there twice, first in line %d", key, at(first).Line)
		case twice:
			fault(i, "the key %q is there twice", key)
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
		f := protofile.Fault{Message: fmt.Sprintf("the set has some %d bytes; at most %d are allowed", size, MaxBytes)}
		if len(instances) > 0 {
			f.File = at(0).File
		}
		faults = append(faults, f)
	}
	return faults
}

// reason leaves the code out of an error: that it is refused is plain.
func reason(err error) error {
	if e, ok := errors.AsType[*txn.Error](err); ok {
		return errors.New(e.Message)
	}
	return err
}

// numbered says which instance of a list is at fault.
func numbered(i int) protofile.Fault { return protofile.Fault{Path: fmt.Sprintf("[%d]", i)} }

// Parse reads the instances of a config Concern from a list in YAML or JSON,
// whose elements have the fields of the Concern's message as protobuf writes
// them in JSON, and checks them. file is used in messages; a name that ends in
// .json makes the syntax JSON's. The error is of type protofile.Faults and has
// everything that is wrong.
func Parse(d Definition, data []byte, file string) ([]proto.Message, error) {
	source := protofile.Parse(data, file)
	instances, places := source.List(d.New)
	faults := append(source.Faults, d.check(instances, func(i int) protofile.Fault { return places[i] })...)
	if err := faults.Err(); err != nil {
		return nil, err
	}
	return instances, nil
}
