package concern

import (
	"errors"
	"fmt"
	"regexp"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Definition describes a Concern. The generator writes one.
type Definition struct {
	// Name is used in topics and tables: [a-z][a-z0-9_]*, at most 64 bytes.
	Name string
	// New returns an empty instance.
	New func() proto.Message
	// KeyOf returns the key field of an instance.
	KeyOf func(proto.Message) string
	// Commands are the Concern's own commands. create, read, update and delete
	// are provided.
	Commands []Command
	// ValidateCreate, ValidateUpdate and ValidateDelete, where set, may refuse
	// the provided commands. ValidateCreate and ValidateUpdate may also change
	// the instance that is to be stored.
	ValidateCreate func(ctx Context, in proto.Message) error
	ValidateUpdate func(ctx Context, before, after proto.Message) error
	ValidateDelete func(ctx Context, before proto.Message) error
	// Relations and Unique say what follows from a change of an instance.
	Relations []Relation
	Unique    []Unique
	// References name the instances that one cannot be without.
	References []Reference
	// Fit, where set, sees each instance that a command is about to store. It brings it into
	// the form in which the table gives it back, and refuses what the table cannot hold.
	Fit func(effective time.Time, m proto.Message) error
	// Keep, where set, gives an instance the columns that other programs own as they were before, and
	// refuses a command that had changed one. Either state is nil where there is no instance.
	Keep func(after, before proto.Message) error

	// Before: changes tell what was before, for consumers.
	Before bool
	// Topics are those that commands can publish events to; nil: to any.
	Topics []string

	// Taken, where set, is what create says of an instance that exists.
	Taken func(ctx Context) error
}

// Command is one of a Concern's own commands.
type Command struct {
	// Name is the rpc name.
	Name string
	// ReadOnly commands do not change the instance; they take a shared hold.
	ReadOnly bool
	// NewPayload and NewResult return empty messages.
	NewPayload func() proto.Message
	NewResult  func() proto.Message
	// Run is the handler. instance is a private copy that it may change;
	// changes made by a ReadOnly command are dropped.
	Run func(ctx Context, instance, payload proto.Message) (result proto.Message, err error)
	// Outside, where set, has the handler instead of Run: the command calls other services.
	Outside *Outside
}

var validName = regexp.MustCompile(`^[a-z][a-z0-9_]{0,63}$`)

// Validate reports every fault of the definition.
func (d Definition) Validate() error {
	var faults []error
	if !validName.MatchString(d.Name) {
		faults = append(faults, fmt.Errorf("name %q does not match %s", d.Name, validName))
	}
	if d.New == nil || d.KeyOf == nil {
		faults = append(faults, errors.New("constructor or key function is missing"))
	}
	seen := map[string]bool{
		txn.CommandCreate: true, txn.CommandRead: true, txn.CommandUpdate: true, txn.CommandDelete: true,
	}
	for _, c := range d.Commands {
		if seen[c.Name] || c.Name == "" {
			faults = append(faults, fmt.Errorf("command %q is there twice, provided already, or has no name", c.Name))
		}
		seen[c.Name] = true
		if (c.Run == nil) == (c.Outside == nil) || c.NewPayload == nil || c.NewResult == nil {
			faults = append(faults, fmt.Errorf("command %q has no handler or two, or no constructors", c.Name))
		}
		if o := c.Outside; o != nil && (o.Call == nil || o.Within < 0 || o.Timeout < 0 || o.Parallel < 0 || c.ReadOnly) {
			faults = append(faults, fmt.Errorf("command %q calls other services: it has no handler, a negative limit, or is read-only", c.Name))
		}
	}
	for _, r := range d.Relations {
		if r.Field == "" || !validName.MatchString(r.Parent) || r.ParentKey == nil || r.Copy == nil {
			faults = append(faults, fmt.Errorf("relation of field %q: the parent's name or a function is missing", r.Field))
		}
	}
	for _, u := range d.Unique {
		if u.Field == "" || !validName.MatchString(u.Index) || u.Value == nil {
			faults = append(faults, fmt.Errorf("unique field %q: the name of its index or a function is missing", u.Field))
		}
	}
	for _, r := range d.References {
		if !validName.MatchString(r.Concern) || r.Key == nil {
			faults = append(faults, fmt.Errorf("reference to %q: the name of the Concern or a function is missing", r.Concern))
		}
	}
	if err := errors.Join(faults...); err != nil {
		return fmt.Errorf("concern %q: %w", d.Name, err)
	}
	return nil
}
