// Package meter runs fixed workloads on real engines, and drives those as an edge and its workers do.
//
// Nothing in a run is left to chance: the clock, the ids and the secrets come from fixed seeds, and there are no
// goroutines, brokers or databases. "make meter" can therefore count the instructions of a run (see test/cmd/meter), and
// a test can compare the Records of two runs whose engines are configured differently.
//
// A run leaves out budgets, histograms, checkpoints, the eviction of rows, and the real router. The edge and the storage
// worker have workloads of their own; see Stages.
package meter
