package isolation

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// Linear is the result of Linearizable.
type Linear struct {
	// Illegal lists the instances whose operations are not linearizable.
	Illegal []Object
	// Undecided lists the instances whose check timed out.
	Undecided []Object
	// Objects is the total number of instances.
	Objects int
}

// Valid reports whether no instance was found to violate linearizability.
func (l Linear) Valid() bool { return len(l.Illegal) == 0 }

// String summarizes the result.
func (l Linear) String() string {
	return fmt.Sprintf("%d instances: %d not linearizable %v, %d undecided", l.Objects, len(l.Illegal), l.Illegal, len(l.Undecided))
}

// Linearizable checks each instance separately for linearizability: the steps that access the
// instance must have an order that respects real time and explains every read. limit bounds the
// time spent on each instance.
//
// Strict serializability implies linearizability. This check finds anomalies that [Check] misses
// when a register is overwritten without being read first.
func Linearizable(h History, limit time.Duration) Linear {
	firstRead := firstReads(h)
	byObject := map[Object][]porcupine.Operation{}
	for i := range h {
		op := &h[i]
		if op.Outcome == Failed {
			continue
		}
		parts := map[Object][]access{}
		for _, s := range op.Steps {
			a := access{reads: s.Verb.reads(), list: s.Verb == Append || s.Verb == ReadList, value: s.Value}
			if a.reads {
				if op.Outcome != OK {
					continue // its result is unknown
				}
				for _, v := range s.Seen {
					a.want = a.want.with(v, a.list)
				}
			}
			parts[s.Object] = append(parts[s.Object], a)
		}
		for o, p := range parts {
			end := int64(op.Return)
			if op.Outcome == Unknown {
				end = math.MaxInt64
			}
			// Operations without an end time make the search exponential, so give them one where possible. If a
			// read saw an append whose outcome is unknown, the append took effect no later than the end of the
			// first such read. If no read saw it, the append can be omitted.
			if op.Outcome == Unknown && len(p) == 1 && p[0].list {
				read, seen := firstRead[element{o, p[0].value}]
				if !seen {
					continue
				}
				end = int64(max(read, op.Invoke))
			}
			byObject[o] = append(byObject[o], porcupine.Operation{
				ClientId: i, Input: p, Call: int64(op.Invoke), Return: end, Output: op.Outcome,
			})
		}
	}
	out := Linear{Objects: len(byObject)}
	objects := slices.SortedFunc(maps.Keys(byObject), func(a, b Object) int {
		return cmp.Or(cmp.Compare(a.Concern, b.Concern), cmp.Compare(a.Key, b.Key))
	})
	for _, o := range objects {
		switch porcupine.CheckOperationsTimeout(instance, byObject[o], limit) {
		case porcupine.Illegal:
			out.Illegal = append(out.Illegal, o)
		case porcupine.Unknown:
			out.Undecided = append(out.Undecided, o)
		case porcupine.Ok:
		}
	}
	return out
}

// element is a value in a list.
type element struct {
	object Object
	value  int64
}

// firstReads returns the earliest time at which a read returned each value.
func firstReads(h History) map[element]time.Duration {
	first := map[element]time.Duration{}
	for i := range h {
		op := &h[i]
		if op.Outcome != OK {
			continue
		}
		for _, s := range op.Steps {
			for _, v := range s.Seen {
				if at, ok := first[element{s.Object, v}]; !ok || op.Return < at {
					first[element{s.Object, v}] = op.Return
				}
			}
		}
	}
	return first
}

// content is the model's state for an instance: the number of elements and their hash. A register
// has at most one element.
type content struct {
	elements int
	hash     uint64
}

func (c content) with(v int64, list bool) content {
	if !list {
		c = content{}
	}
	// Mix the bits as splitmix64 does.
	x := c.hash ^ uint64(v)*0x9e3779b97f4a7c15 + uint64(c.elements) + 1
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return content{elements: c.elements + 1, hash: x ^ x>>31}
}

// access is the part of a step that the porcupine model needs: the value to write, or the content
// that a read must see.
type access struct {
	reads, list bool
	value       int64
	want        content
}

// instance is the porcupine model of a list or register. An operation with an unknown outcome has
// no end time, so it can be ordered last, where no read sees it.
var instance = porcupine.Model{
	Init: func() any { return content{} },
	Step: func(state, input, _ any) (bool, any) {
		now := state.(content)
		for _, a := range input.([]access) {
			if a.reads && now != a.want {
				return false, now
			}
			if !a.reads {
				now = now.with(a.value, a.list)
			}
		}
		return true, now
	},
}
