package job

import (
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Definition describes a job. Use [New] to create one.
type Definition struct {
	// Name identifies the job and its progress. It has up to 64 lowercase letters, digits, hyphens and underscores.
	Name string
	// Message is the type of the Concern's instances.
	Message protoreflect.FullName
	// Filter selects instances; see [Definition.Where].
	Filter string
	// Do is the function.
	Do func(tx txn.Tx, instance proto.Message) error
}

// New returns a job that calls do for each instance of the Concern whose message is M.
//
// do follows the rules of a transaction function, and may call any instance. It gets a copy of its own instance, so
// only its calls change anything. The instances of a batch share one transaction, which is fastest if do does not wait
// for results with Future.Get.
func New[M proto.Message](name string, do func(tx txn.Tx, instance M) error) Definition {
	var none M
	return Definition{
		Name: name, Message: none.ProtoReflect().Descriptor().FullName(),
		Do: func(tx txn.Tx, m proto.Message) error { return do(tx, m.(M)) },
	}
}

// Where returns a copy of d that skips the instances that do not match a filter, such as `level = 0 AND active = true`.
// It has the syntax of a live list's filter. If an SQL index serves it, such as that of a list option, a run reads only
// the matching rows. Otherwise it reads the whole table.
//
// A Timestamp field can be compared with the time of the run: `created < now-90d`, or `expires < now+1h30m`. The offset
// is a number of days or a Go duration, except for one such as 6m, which could be meant as months. The time of a run is
// that of its start or, for a schedule's run, its planned time. An unset time is neither before nor after any other.
func (d Definition) Where(filter string) Definition {
	d.Filter = filter
	return d
}
