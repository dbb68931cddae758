package concern

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// WithRelated returns a Context in which the instance has one more child, for
// tests of handlers. child has what the relation copies.
func (c Context) WithRelated(concern, key string, child proto.Message) Context {
	value, err := proto.Marshal(child)
	if err != nil {
		panic(fmt.Sprintf("concern: a child that cannot be serialized: %v", err))
	}
	c.related = append(slices.Clone(c.related), &rkcyv1.RelatedInstance{Concern: concern, Key: key, Value: value})
	slices.SortStableFunc(c.related, func(a, b *rkcyv1.RelatedInstance) int {
		return cmp.Or(strings.Compare(a.GetConcern(), b.GetConcern()), strings.Compare(a.GetKey(), b.GetKey()))
	})
	return c
}

// WithEvents returns a Context that adds what is published to a list, for tests of handlers.
func (c Context) WithEvents(events *[]proto.Message) Context {
	c.events = events
	return c
}

// WithConfig returns a Context in which config Concerns have the given
// instances, for tests of handlers.
func (c Context) WithConfig(set *ConfigSet) Context {
	c.config = set
	return c
}

// ConfigVersion returns the version of the configuration that the handler sees,
// 0 if there is none.
func (c Context) ConfigVersion() uint64 {
	if c.config == nil {
		return 0
	}
	return c.config.Version
}

// Context is what a handler may know besides its instance and payload. All of
// it is fixed when the transaction is submitted, so running a step again gives
// the same result.
type Context struct {
	txnID     txn.ID
	concern   string
	key       string
	effective time.Time
	related   []*rkcyv1.RelatedInstance
	config    *ConfigSet
	events    *[]proto.Message
}

// NewContext makes a Context. children are sorted by Concern and key; tests can add them with WithRelated instead.
func NewContext(id txn.ID, concern, key string, effective time.Time, children ...*rkcyv1.RelatedInstance) Context {
	return Context{txnID: id, concern: concern, key: key, effective: effective, related: children}
}

// TxnID returns the id of the transaction.
func (c Context) TxnID() txn.ID { return c.txnID }

// Concern returns the name of the Concern.
func (c Context) Concern() string { return c.concern }

// Key returns the key of the instance.
func (c Context) Key() string { return c.key }

// EffectiveTime returns the time of submission, of a delayed transaction that of its
// start, with a resolution of ms.
// Handlers use it instead of the clock.
func (c Context) EffectiveTime() time.Time { return c.effective }

// Publish publishes an event to other programs, if and when the transaction commits: exactly once, and in
// the order of the instance. Its message has the option (rkcy.v1.event), which names a Kafka topic. A command
// that is read-only cannot publish.
func (c Context) Publish(event proto.Message) {
	if c.events != nil {
		*c.events = append(*c.events, proto.Clone(event))
	}
}

// Related returns the children of the instance that are of a Concern, in order
// of key, as the parent knows them: their key and the fields that the relation
// copies, in a message of the child's type, which newChild makes.
//
// A rule about them that a transaction relies on ("at most ten") belongs in a command that is not
// read-only: others that only read the parent may add children at the same time.
func Related[M proto.Message](c Context, concern string, newChild func() M) ([]M, error) {
	var out []M
	for _, r := range c.related {
		if r.GetConcern() != concern {
			continue
		}
		m := newChild()
		if err := proto.Unmarshal(r.GetValue(), m); err != nil {
			return nil, txn.Errorf(errcode.DataLoss, "related %s %q cannot be decoded: %w", concern, r.GetKey(), err)
		}
		out = append(out, m)
	}
	return out, nil
}
