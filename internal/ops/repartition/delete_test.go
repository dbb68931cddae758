package repartition

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestOnlyLocksAndVisitsPreventDeletion(t *testing.T) {
	for _, c := range []struct {
		kind  topology.Kind
		value proto.Message
		want  bool
	}{
		{topology.KindState, &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Lock{}}, true},
		{topology.KindState, &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_SuspendedVisit{}}, true},
		{topology.KindState, &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Received{}}, false},
		{topology.KindProcess, &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{}}, true},
		{topology.KindProcess, &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Cancel{}}, false},
		{topology.KindStorage, &rkcyv1.Change{Key: "page"}, false},
	} {
		value, err := proto.Marshal(c.value)
		if err != nil {
			t.Fatal(err)
		}
		topic := topology.TopicName("p", "e", "index", c.kind, 2)
		if got := belongsToTransaction(logrecord.Record{Topic: topic, Value: value}); got != c.want {
			t.Errorf("%v: got %t, want %t", c.value, got, c.want)
		}
	}
}
