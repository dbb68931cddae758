package isolation

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Kind names an anomaly.
type Kind string

// Anomalies that are not cycles.
const (
	// Internal: a transaction did not see its own writes, or saw two versions
	// of one object.
	Internal Kind = "internal"
	// Garbage: a read saw a value that was never written.
	Garbage Kind = "garbage-read"
	// Duplicate: a list contains an element twice.
	Duplicate Kind = "duplicate"
	// Incompatible: two reads of a list do not agree on its order.
	Incompatible Kind = "incompatible-order"
	// G1a, aborted read: a read saw a write of a failed transaction.
	G1a Kind = "G1a"
	// G1b, intermediate read: a read saw a write that was not the transaction's last write to that
	// object.
	G1b Kind = "G1b"
	// LostUpdate: two transactions saw the same version of an object and both
	// wrote the next one.
	LostUpdate Kind = "lost-update"
	// LostWrite: an acknowledged append is missing from all reads that started after it.
	LostWrite Kind = "lost-write"
)

// Anomalies that are cycles. Each may have the suffix Realtime.
const (
	// G0: a cycle of ww edges.
	G0 Kind = "G0"
	// G1c: a cycle of ww and wr edges.
	G1c Kind = "G1c"
	// GSingle: a cycle with one rw edge.
	GSingle Kind = "G-single"
	// G2: a cycle with several rw edges.
	G2 Kind = "G2-item"
	// Realtime is the suffix for a cycle that includes an rt edge.
	Realtime Kind = "-realtime"
)

// Edge is one dependency in a cycle.
type Edge struct {
	// From and To are indices of operations.
	From, To int
	// Type is ww, wr, rw or rt.
	Type string
	// Object and Value identify the write from which the dependency was inferred. They are unset
	// for rt.
	Object Object
	Value  int64
}

// String returns the reason for the edge.
func (e Edge) String() string {
	var why string
	switch e.Type {
	case "ww":
		why = fmt.Sprintf("T%d wrote %d to %v, after T%d's write", e.To, e.Value, e.Object, e.From)
	case "wr":
		why = fmt.Sprintf("T%d saw %d in %v, which T%d wrote", e.To, e.Value, e.Object, e.From)
	case "rw":
		why = fmt.Sprintf("T%d did not see %d in %v, which T%d wrote", e.From, e.Value, e.Object, e.To)
	default:
		why = fmt.Sprintf("T%d had ended before T%d began", e.From, e.To)
	}
	return fmt.Sprintf("T%d -%s-> T%d: %s", e.From, e.Type, e.To, why)
}

// Anomaly is an observation that no serial order of the transactions explains.
type Anomaly struct {
	Kind Kind
	// Operations holds the indices of the operations involved.
	Operations []int
	// Text describes the anomaly. It is empty if Cycle is set.
	Text  string
	Cycle []Edge
}

// Report is the result of Check.
type Report struct {
	history History
	// Anomalies lists the first few anomalies of each kind.
	Anomalies []Anomaly
	// More counts the unlisted anomalies of each kind.
	More map[Kind]int
	// OK, Failed and Unknown count operations by outcome. Observed counts the operations with an
	// unknown outcome whose writes were seen by a read.
	OK, Failed, Unknown, Observed int
	// Objects is the number of instances. Edges is the number of edges in the dependency graph,
	// excluding rt.
	Objects, Edges int
}

// maxListed is the maximum number of anomalies listed per kind.
const maxListed = 4

// Valid reports whether no anomaly was found.
func (r *Report) Valid() bool { return len(r.Anomalies) == 0 }

// Kinds returns the kinds that were found, sorted.
func (r *Report) Kinds() []Kind {
	found := map[Kind]bool{}
	for _, a := range r.Anomalies {
		found[a.Kind] = true
	}
	return slices.Sorted(maps.Keys(found))
}

func (r *Report) add(a Anomaly) {
	listed := 0
	for _, o := range r.Anomalies {
		if o.Kind == a.Kind {
			listed++
		}
	}
	if listed == maxListed {
		r.More[a.Kind]++
		return
	}
	r.Anomalies = append(r.Anomalies, a)
}

// String formats the full report, including the operations of each anomaly.
func (r *Report) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%d operations ok, %d failed, %d of unknown outcome (%d of them seen); %d instances, %d dependencies: ",
		r.OK, r.Failed, r.Unknown, r.Observed, r.Objects, r.Edges)
	if r.Valid() {
		b.WriteString("strictly serializable")
		return b.String()
	}
	b.WriteString("NOT strictly serializable")
	for _, a := range r.Anomalies {
		fmt.Fprintf(&b, "\n\n%s", a.Kind)
		if a.Text != "" {
			fmt.Fprintf(&b, ": %s", a.Text)
		}
		for _, i := range a.Operations {
			fmt.Fprintf(&b, "\n  T%d %v", i, r.history[i])
		}
		for _, e := range a.Cycle {
			fmt.Fprintf(&b, "\n  %v", e)
		}
	}
	for _, k := range slices.Sorted(maps.Keys(r.More)) {
		fmt.Fprintf(&b, "\n\nand %d more of %s", r.More[k], k)
	}
	return b.String()
}
