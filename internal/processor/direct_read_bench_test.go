package processor

import (
	"fmt"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// BenchmarkDirectRead reads in parallel from a committed view of 1,000 instances.
func BenchmarkDirectRead(b *testing.B) {
	router := &rig{partitions: 1}
	cfg := Config{
		Group: "g", TargetGroup: "t", ResponseTopic: "r", CutTopic: "e", Router: router, Loader: emptyDatabase{},
		Journal: func(string, int32) logrecord.TopicPartition { return logrecord.TopicPartition{Topic: "j"} },
		Concerns: []Served{
			{
				Definition: enginetest.ListDefinition("list"), Partitions: 1,
				Topics: engine.Topics{Process: "p", State: "s", Storage: "c", DeadLetter: "d"},
			},
		},
	}
	p, err := New(cfg)
	if err != nil {
		b.Fatal(err)
	}
	w := newWorker(p)
	w.member.lease.renew(w.member.lease.currentAssignment(), time.Now().Add(time.Hour))
	topic, n, err := router.Route("list", "k")
	if err != nil {
		b.Fatal(err)
	}
	m := cache.NewTable(logrecord.TopicPartition{})
	keys := make([]string, 1000)
	for i := range keys {
		keys[i] = fmt.Sprint("key-", i)
		m.Load(keys[i], &rkcyv1.Instance{Value: make([]byte, 200), Version: 1})
	}
	p.views.open(logrecord.TopicPartition{Topic: topic, Partition: n}, &servedView{view: m.View(), worker: w})
	for _, size := range []int{1, 100} {
		b.Run(fmt.Sprintf("keys=%d", size), func(b *testing.B) {
			b.ReportAllocs()
			b.RunParallel(func(pb *testing.PB) {
				for pb.Next() {
					found, err := p.Read(b.Context(), Read{Concern: "list", Keys: keys[:size]})
					if err != nil || found[0].Err != nil {
						b.Error("the read failed")
						return
					}
				}
			})
		})
	}
}
