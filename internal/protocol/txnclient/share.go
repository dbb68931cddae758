package txnclient

import (
	"slices"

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

// instance identifies an instance or, if concern is empty, any instance with that key.
type instance struct{ concern, key string }

// claim is an instance that a transaction in flight may write.
type claim struct {
	instance
	// field is the name of the field that holds the key. Errors name it, because its value may be sensitive.
	field protoreflect.Name
}

// claimsOf returns the claims of the transaction of s. Only a processor knows the instances of a function, so
// any string in its request counts as a key. Those guesses are made only if guess is true.
func claimsOf(s *txn.Step, guess bool) (claims []claim) {
	if s.Access == rkcyv1.Access_ACCESS_READ {
		return nil
	}
	if s.Function == "" {
		claims = append(claims, claim{instance: instance{s.Concern, s.Key}})
	}
	if !guess {
		return claims
	}
	add := func(field protoreflect.Name, key string) {
		i := instance{key: key}
		if key != "" && len(key) <= txnlimit.MaxKeyBytes && len(claims) < maxClaims &&
			!slices.ContainsFunc(claims, func(c claim) bool { return c.instance == i }) {
			claims = append(claims, claim{i, field})
		}
	}
	add("key", s.Key)
	add("partition_key", s.PartitionKey)
	if list, ok := s.Payload.(*rkcyv1.StepList); ok {
		for _, step := range list.GetSteps() {
			if step.GetAccess() != rkcyv1.Access_ACCESS_READ {
				add("key", step.GetKey())
			}
		}
	} else if s.Function != "" && s.Payload != nil {
		eachString(s.Payload.ProtoReflect(), add)
	}
	return claims
}

// eachString calls fn with the string values in m, the least deeply nested first. It looks only at the first
// maxClaims messages, and at that many elements of a list or map.
func eachString(m protoreflect.Message, fn func(field protoreflect.Name, value string)) {
	queue := []protoreflect.Message{m}
	visit := func(field protoreflect.Name, kind protoreflect.Kind, v protoreflect.Value) {
		if kind == protoreflect.StringKind {
			fn(field, v.String())
		} else if kind == protoreflect.MessageKind && len(queue) < maxClaims {
			queue = append(queue, v.Message())
		}
	}
	for i := 0; i < len(queue); i++ {
		queue[i].Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
			switch {
			case f.IsList():
				for j := range min(v.List().Len(), maxClaims) {
					visit(f.Name(), f.Kind(), v.List().Get(j))
				}
			case f.IsMap():
				n := 0
				v.Map().Range(func(_ protoreflect.MapKey, v protoreflect.Value) bool {
					visit(f.Name(), f.MapValue().Kind(), v)
					n++
					return n < maxClaims
				})
			default:
				visit(f.Name(), f.Kind(), v)
			}
			return true
		})
	}
}

// checkShare returns an error if too many transactions in flight have made a claim. A guess may be wrong, since many
// requests can share a string that is not a key. It therefore denies only the last quarter of the capacity.
// The caller holds c.mu.
func (c *Client) checkShare(claim claim) error {
	switch n := c.writers[claim.instance]; {
	case n < InstanceShare(c.cfg.Capacity):
	case claim.concern != "":
		return txn.Errorf(errcode.ResourceExhausted, "this edge has reached its limit of %d transactions in flight that write %s %q; nothing was submitted, try again later",
			n, claim.concern, claim.key).With(errdetail.Concern, claim.concern).With(errdetail.Key, claim.key)
	case len(c.waiting) >= c.cfg.Capacity-c.cfg.Capacity/4:
		return txn.Errorf(errcode.ResourceExhausted,
			"%d transactions in flight have the same value as this request's %s, and the edge keeps its remaining capacity for other instances; nothing was submitted, try again later",
			n, claim.field)
	}
	return nil
}
