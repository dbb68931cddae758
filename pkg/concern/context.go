package concern

import (
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// WithEvents returns a Context that appends published events to *events. Use it to test handlers.
func (c Context) WithEvents(events *[]proto.Message) Context {
	c.events = events
	return c
}

// WithConfig returns a Context that reads config Concerns from the given set. Use it to test
// handlers.
func (c Context) WithConfig(set *ConfigSet) Context {
	c.config = set
	return c
}

// WithCaller returns a Context with the given caller. Use it to test handlers.
func (c Context) WithCaller(caller txn.Caller) Context {
	c.caller = caller
	return c
}

// A Tracker is told when a handler uses an input that a live query must follow. Applications do not need one.
type Tracker interface {
	// UsedCaller is called when the handler asks for its caller.
	UsedCaller()
	// UsedConfig is called with ConfigSet.Position when the handler reads the configuration.
	UsedConfig(position uint64)
}

// WithTracker returns a Context that reports to the given Tracker.
func (c Context) WithTracker(t Tracker) Context {
	c.tracker = t
	return c
}

// readConfig returns the config Concerns, or nil if there are none. Even that is a result, which a first version changes.
func (c Context) readConfig() *ConfigSet {
	if c.tracker != nil {
		var position uint64
		if c.config != nil {
			position = c.config.Position
		}
		c.tracker.UsedConfig(position)
	}
	return c.config
}

// ConfigVersion returns the version of the configuration that the handler sees, or 0 if there is
// none.
func (c Context) ConfigVersion() uint64 {
	if c.readConfig() == nil {
		return 0
	}
	return c.config.Version
}

// Context holds a handler's inputs other than its instance and payload. A handler must not use any
// other input, so that running a step again gives the same result.
type Context struct {
	txnID     txn.ID
	concern   string
	key       string
	effective time.Time
	caller    txn.Caller
	config    *ConfigSet
	events    *[]proto.Message
	tracker   Tracker
}

// NewContext returns a Context.
func NewContext(id txn.ID, concern, key string, effective time.Time) Context {
	return Context{txnID: id, concern: concern, key: key, effective: effective}
}

// TxnID returns the ID of the transaction.
func (c Context) TxnID() txn.ID { return c.txnID }

// Caller returns the authenticated client on whose behalf the transaction runs. It need not own the instance,
// because a function may call commands on any instance.
func (c Context) Caller() txn.Caller {
	if c.tracker != nil {
		c.tracker.UsedCaller()
	}
	return c.caller
}

// Concern returns the name of the Concern.
func (c Context) Concern() string { return c.concern }

// Key returns the key of the instance.
func (c Context) Key() string { return c.key }

// EffectiveTime returns the time of the transaction, as txn.Tx.Now does. Each step of a saga has a time of its own.
// Handlers must use it instead of time.Now.
func (c Context) EffectiveTime() time.Time { return c.effective }

// Publish queues an event, which is published to other programs when the transaction commits.
// Events are published exactly once, and in order for each instance. The event's message type must
// have the (rkcy.v1.event) option, which names its Kafka topic. Read-only commands cannot publish.
func (c Context) Publish(event proto.Message) {
	if c.events != nil {
		*c.events = append(*c.events, codec.Clone(event))
	}
}
