package engine_test

import (
	"runtime"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/watch"
	"github.com/rocketcycle/rocketcycle/internal/testkit/theater"
	theaterv1 "github.com/rocketcycle/rocketcycle/internal/testkit/theater/proto/theater/v1"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// costlyWatchdog never interrupts a run, but takes a lock at each notification, and reads a real clock.
type costlyWatchdog struct {
	mu    sync.Mutex
	calls uint64
	gauge watch.Gauge
}

func (d *costlyWatchdog) note() uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.calls++
	return d.calls
}

func (d *costlyWatchdog) BeginRun(*rkcyv1.Visit, *rkcyv1.Step) uint64 { return d.note() }
func (d *costlyWatchdog) EndRun(uint64)                               { d.note() }
func (d *costlyWatchdog) Gauge() *watch.Gauge                         { return &d.gauge }
func (*costlyWatchdog) TimedOut() bool                                { return false }
func (*costlyWatchdog) Now() time.Time                                { return time.Now() }

// seatMaps returns an application whose every request is for the same seat map. The requests arrive one at a time.
func seatMaps() *benchApp {
	d, rows := theaterv1.NewSeat(nil), map[string]proto.Message{}
	for _, seat := range theater.Seats("hamlet").GetSeats() {
		insert(rows, d.Indexes[0], seat, seat.GetId())
		rows[seat.GetId()] = seat
	}
	request := theaterv1.TheaterServiceSeatMap(&theaterv1.ShowRequest{ShowId: "hamlet"}).Step
	return &benchApp{
		concerns: []rkcyimpl.Concern{d}, functions: []txn.Function{txn.NewFunction(request.Function, theater.Service{}.SeatMap)},
		row: func(_, key string) proto.Message { return rows[key] }, request: func() txn.Step { return request },
		watchdog: &costlyWatchdog{}, callers: 1, unrecorded: true,
	}
}

// BenchmarkSeatMap measures the work of an engine for a function that lists 1,000 cached instances, and returns them.
func BenchmarkSeatMap(b *testing.B) {
	b.ReportAllocs()
	var began time.Duration
	seatMaps().run(b, 3, b.N, 1, func() {
		runtime.GC()
		b.ResetTimer()
		began = usedCPU(b)
	})
	b.ReportMetric(float64(usedCPU(b)-began)/float64(b.N), "cpu-ns/op")
}
