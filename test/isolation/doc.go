// Package isolation checks histories of transactions for strict
// serializability.
//
// Clients use a [Recorder] to record their requests, the results, and the start and end times. The
// objects are append-only lists, and registers that never receive the same value twice. From the
// reads, [Check] infers the order of the writes, and from that the dependencies between
// transactions u and v:
//
//	ww   v overwrote or appended to u's write
//	wr   v saw u's write
//	rw   u did not see v's write
//	rt   u ended before v started
//
// A cycle of dependencies is an anomaly, because no serial order explains the reads. In decreasing
// order of severity, the anomalies are G0 (interleaved writes), G1c, G-single and G2-item. The
// suffix "-realtime" marks a cycle that includes an rt edge. The method is from Kingsbury and
// Alvaro, "Elle: Inferring Isolation Anomalies from Experimental Observations", VLDB 2020, and the
// names are Adya's.
//
//	r := isolation.NewRecorder()
//	op := r.Begin(client, steps...)
//	...
//	op.End(isolation.OK, seen...)
//	report, err := isolation.Check(r.History())
//	if !report.Valid() { fmt.Println(report) }
//
// [Linearizable] checks each instance separately, with porcupine. It finds violations in write
// orders that cannot be inferred from reads alone.
//
// The checker is independent of the platform. Package workload generates histories from a running
// platform.
package isolation
