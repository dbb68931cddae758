package main

import (
	"encoding/json"
	"os"
	"runtime"
	"runtime/debug"
)

// childFlag names the flag that selects runChild.
const childFlag = "child"

// Requests to callgrind, from callgrind.h.
const (
	dumpStats            = 0x43540000
	startInstrumentation = 0x43540004
	stopInstrumentation  = 0x43540005
)

// childReport is the output of runChild. It describes the measured part.
type childReport struct {
	Transactions           int
	Allocations, HeapBytes uint64
}

// runChild runs a workload, and has callgrind count its measured part. The rest runs many times faster, because it is not
// instrumented.
func runChild(name string) error {
	d, err := findWorkload(name)
	if err != nil {
		return err
	}
	var before, after runtime.MemStats
	transactions, err := d.Run(func() {
		// A collection would add its cost to whichever run happens to reach the next one.
		runtime.GC()
		debug.SetGCPercent(-1)
		runtime.ReadMemStats(&before)
		requestOfValgrind(&[6]uint64{startInstrumentation})
	}, func() {
		requestOfValgrind(&[6]uint64{dumpStats})
		requestOfValgrind(&[6]uint64{stopInstrumentation})
		runtime.ReadMemStats(&after)
	})
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(childReport{
		Transactions: transactions,
		Allocations:  after.Mallocs - before.Mallocs,
		HeapBytes:    after.TotalAlloc - before.TotalAlloc,
	})
}
