package platform

import (
	"fmt"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/indexed"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

func cpuTime(b *testing.B) time.Duration {
	b.Helper()
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		b.Fatal(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// BenchmarkInsert measures transactions that add a key to one list, and others that remove it again, one at a time.
// The CPU time includes the edge, the processor, the storage worker and the embedded broker.
func BenchmarkInsert(b *testing.B) {
	for _, keys := range []int64{0, 10, 1000, 20_000} {
		b.Run(fmt.Sprint(keys), func(b *testing.B) {
			app := depotApplication(fmt.Sprintf("INSERT INTO shipment SELECT 1, i, 'ann' FROM generate_series(1, %d) AS i", keys))
			const index = "shipment_by_customer"
			app.Concerns[0].Indexes = app.Concerns[0].Indexes[:min(keys, 1)] // 0 keys stands for no index
			p := platformtest.Start(b, platformtest.Config{Application: app, DSN: platformtest.Database(b)})
			steps := []txn.Step{indexed.ShipmentCreate(shipment(keys+1, "ann")).Step, indexed.ShipmentDelete(shipment(keys+1, "").GetId()).Step}
			n, began := 0, cpuTime(b)
			for ; b.Loop(); n++ {
				if _, err := p.Run(b.Context(), steps[n%2]); err != nil {
					b.Fatal(err)
				}
			}
			b.ReportMetric(float64((cpuTime(b)-began).Microseconds())/float64(n), "cpu-µs/op")
			if p.Idle(); keys > 0 {
				b.ReportMetric(float64(proto.Size(p.Stored(index)["1/ann"])), "list-bytes")
			}
		})
	}
}
