package kafka

import (
	"bytes"
	"encoding/binary"
	"errors"
	"reflect"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// errNotMember says that the partitions of a member may belong to others.
var errNotMember = errors.New("this member was removed from its group; its partitions may belong to others")

// isMember returns an error unless the member is still the one that was given its
// partitions. One that was silent for too long is no member any more, while the callback that
// revokes its partitions waits for the next Poll. Brokers refuse offsets from the member id
// that it had. But once the library has forgotten that id, it sends offsets without one, which
// brokers accept if the group has no member at the time.
func (g *Group) isMember() error {
	at := g.membership.Load()
	if at == nil {
		return errNotMember
	}
	now, err := g.c.GetConsumerGroupMetadata()
	if err != nil {
		return err
	}
	if !g.isSame(at, now) {
		return errNotMember
	}
	return nil
}

// isSame reports whether the group knows the member as it did. While partitions are
// given out cooperatively, a member that keeps some goes from one generation to the next,
// and only what it is called must stay: it gets another name before it can lose a
// partition without having been told.
func (g *Group) isSame(at, now *kafka.ConsumerGroupMetadata) bool {
	if !g.group.Cooperative {
		return reflect.DeepEqual(at, now) // the library offers no other look at it
	}
	was, is := memberName(at), memberName(now)
	return was != "" && was == is
}

// memberName returns what a group calls a member, with the name of the group, "" if it is
// none now. The library has it in the form that it gives to other languages: a mark, the
// generation in four bytes, -1 for none, and names that end with a 0
// (rd_kafka_consumer_group_metadata_write).
func memberName(m *kafka.ConsumerGroupMetadata) string {
	const mark = "CGMDv2:"
	field := reflect.ValueOf(m).Elem().FieldByName("serialized")
	if !field.IsValid() || field.Kind() != reflect.Slice {
		return ""
	}
	raw, ok := bytes.CutPrefix(field.Bytes(), []byte(mark))
	if !ok || len(raw) < 4 || int32(binary.NativeEndian.Uint32(raw)) < 0 { //nolint:gosec // it is an int32
		return ""
	}
	return string(raw[4:])
}

// differs is called when the group does not take the member since the others give out
// partitions in another way. Those may be gone, and known until their session ends.
func (g *Group) differs() error {
	if g.refused.IsZero() {
		g.refused = time.Now()
	}
	if time.Since(g.refused) < 2*g.group.SessionTimeout {
		return nil
	}
	return txn.Errorf(errcode.FailedPrecondition, "kafka: group %s: its members give out partitions in another way, eagerly or cooperatively; all of them must be started with the same setting", g.group.Group)
}
