package cli

import (
	"cmp"
	"fmt"
	"io"
	"slices"

	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// maxHotRows is the number of instances that "status" lists as hot.
const maxHotRows = 5

// printLoad prints the load of the workers, and their hottest instances.
func printLoad(w io.Writer, loads []*adminv1.WorkerLoad) {
	p := linePrinter(w)
	if len(loads) == 0 {
		return
	}
	p("LOAD OF\tBUSY\tTXN/S\tLOCK WAITS/S\tRESTARTS/S\tCROSSING")
	var hottest []*adminv1.HotInstance
	for _, l := range loads {
		p("%s\t%s\t%.0f\t%.0f\t%.0f\t%s", l.GetWorker(), percent(l.GetBusy()), l.GetTransactionsPerSecond(),
			l.GetLockWaitsPerSecond(), l.GetRestartsPerSecond(), percent(l.GetCrossing()))
		hottest = append(hottest, l.GetHottest()...)
	}
	p("")
	if len(hottest) == 0 {
		return
	}
	slices.SortStableFunc(hottest, func(a, b *adminv1.HotInstance) int {
		return cmp.Compare(b.GetVisitsPerSecond(), a.GetVisitsPerSecond())
	})
	p("HOT INSTANCE\tVISITS/S")
	for _, h := range hottest[:min(len(hottest), maxHotRows)] {
		p("%s %q\t%.0f", h.GetConcern(), h.GetKey(), h.GetVisitsPerSecond())
	}
	p("")
}

func percent(share float64) string { return fmt.Sprintf("%.0f%%", 100*share) }
