package txnclient

import (
	"hash/maphash"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file keeps the transactions on one instance from using up Config.Capacity. See docs/design/limits.md.

// maxClaims limits the claims of one transaction.
const maxClaims = 64

// instance is the hash of a Concern and a key. With an empty Concern, it stands for any instance with that key.
type instance uint64

// claim is an instance that a transaction in flight may write.
type claim struct {
	instance instance
	// field is the name of the field that holds the key, or "" for the instance of a command. Errors name it, because
	// its value may be sensitive.
	field protoreflect.Name
}

// claimsOf returns the claims of the transaction of s. Only a processor knows the instances of a function, so any
// string in its request counts as a key. An edge with few transactions in flight saves the work of those guesses.
// payload is the encoded payload, whose type is md unless s has the message.
func (c *Client) claimsOf(s *txn.Step, md protoreflect.MessageDescriptor, payload []byte, inFlight int) []claim {
	if s.Access == rkcyv1.Access_ACCESS_READ {
		return nil
	}
	var room [8]claim
	claims := room[:0]
	if s.Function == "" {
		claims = append(claims, claim{instance: instance(maphash.Comparable(c.seed, [2]string{s.Concern, s.Key}))})
	}
	add := func(field protoreflect.Name, key []byte) {
		if len(key) == 0 || len(key) > txnlimit.MaxKeyBytes || len(claims) == maxClaims {
			return
		}
		i := instance(maphash.Bytes(c.seed, key))
		if !slices.ContainsFunc(claims, func(c claim) bool { return c.instance == i }) {
			claims = append(claims, claim{i, field})
		}
	}
	if inFlight >= c.cfg.Capacity/4 {
		add("key", []byte(s.Key))
		add("partition_key", []byte(s.PartitionKey))
		if list, ok := s.Payload.(*rkcyv1.StepList); ok {
			for _, step := range list.GetSteps() {
				if step.GetAccess() != rkcyv1.Access_ACCESS_READ {
					add("key", []byte(step.GetKey()))
				}
			}
		} else if s.Function != "" && len(payload) > 0 {
			if s.Payload != nil {
				md = s.Payload.ProtoReflect().Descriptor()
			}
			eachString(md, payload, add)
		}
	}
	return append([]claim(nil), claims...)
}

// eachString calls fn with the string values in a valid message of type md, the least deeply nested first. It looks
// only at the first maxClaims messages, and skips the keys of maps.
func eachString(md protoreflect.MessageDescriptor, raw []byte, fn func(field protoreflect.Name, value []byte)) {
	type message struct {
		md    protoreflect.MessageDescriptor
		raw   []byte
		field protoreflect.Name // of the enclosing message
	}
	var room [8]message
	queue := append(room[:0], message{md: md, raw: raw})
	for i := 0; i < len(queue); i++ {
		m := queue[i]
		fields, entry := m.md.Fields(), m.md.IsMapEntry()
		for rest := m.raw; len(rest) > 0; {
			number, kind, n := protowire.ConsumeTag(rest)
			if n < 0 {
				return
			}
			size := protowire.ConsumeFieldValue(number, kind, rest[n:])
			if size < 0 {
				return
			}
			value := rest[n : n+size]
			rest = rest[n+size:]
			if kind != protowire.BytesType || entry && number == 1 {
				continue
			}
			f := fields.ByNumber(number)
			if f == nil {
				continue
			}
			value, _ = protowire.ConsumeBytes(value)
			name := m.field
			if !entry {
				name = f.Name()
			}
			if f.Kind() == protoreflect.StringKind {
				fn(name, value)
			} else if f.Kind() == protoreflect.MessageKind && len(queue) < maxClaims {
				queue = append(queue, message{f.Message(), value, name})
			}
		}
	}
}

// checkShare returns an error if too many transactions in flight have made a claim. It denies only the last quarter of
// the capacity: until then, a long queue for one instance harms no other request. The caller holds c.mu.
func (c *Client) checkShare(claim claim, s *txn.Step) error {
	const remedy = "and the edge keeps its remaining capacity for other instances; nothing was submitted, try again later"
	switch n := c.writers[claim.instance]; {
	case len(c.waiting) < InstanceShare(c.cfg.Capacity), n < c.cfg.Capacity/4:
		return nil
	case claim.field == "":
		return txn.Errorf(errcode.ResourceExhausted, "%d transactions in flight write %s %q, "+remedy, n, s.Concern, s.Key).
			With(errdetail.Concern, s.Concern).With(errdetail.Key, s.Key)
	default:
		return txn.Errorf(errcode.ResourceExhausted,
			"%d transactions in flight have the same value as this request's %s, "+remedy, n, claim.field)
	}
}
