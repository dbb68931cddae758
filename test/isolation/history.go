package isolation

import (
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"time"
)

// Object is an instance of a Concern.
type Object struct {
	Concern string `json:"concern"`
	Key     string `json:"key"`
}

// String returns concern/key.
func (o Object) String() string { return o.Concern + "/" + o.Key }

// Verb is the kind of access that a step makes. Append and ReadList apply to lists, and Write and
// ReadRegister to registers; one object must not be used as both.
type Verb uint8

// The verbs.
const (
	// Append adds Value to the end of a list.
	Append Verb = iota
	// ReadList reads all elements of a list.
	ReadList
	// Write stores Value in a register.
	Write
	// ReadRegister reads the value of a register, which may be unset.
	ReadRegister
)

func (v Verb) reads() bool { return v == ReadList || v == ReadRegister }

// Step is one access of a transaction to one object.
type Step struct {
	Verb   Verb   `json:"verb"`
	Object Object `json:"object"`
	// Value is the argument of Append and Write. No two steps in a history may write the same value
	// to the same object.
	Value int64 `json:"value,omitempty"`
	// Seen is the result of a read in a successful operation: the list's elements, or the
	// register's value. It is empty for an unset register.
	Seen []int64 `json:"seen,omitempty"`
}

// String formats the step for reports.
func (s Step) String() string {
	switch s.Verb {
	case Append:
		return fmt.Sprintf("append %d to %v", s.Value, s.Object)
	case Write:
		return fmt.Sprintf("write %d to %v", s.Value, s.Object)
	default:
		return fmt.Sprintf("read %v: %s", s.Object, values(s.Seen))
	}
}

// values formats a list. For a long list, it shows only the newest elements.
func values(list []int64) string {
	const most = 12
	text := strings.Trim(fmt.Sprint(list[max(0, len(list)-most):]), "[]")
	if len(list) > most {
		text = fmt.Sprintf("… %s; %d elements", text, len(list))
	}
	return "[" + text + "]"
}

// Outcome is the result of an operation, as its client knows it.
type Outcome uint8

// The outcomes.
const (
	// OK means that the operation took effect exactly once.
	OK Outcome = iota
	// Failed means that the operation had no effect, and never will.
	Failed
	// Unknown means that the operation may have taken effect, or may still do so.
	Unknown
)

// String returns the name of the outcome.
func (o Outcome) String() string { return [...]string{"ok", "failed", "unknown"}[o] }

// Operation is one transaction, as observed by its client.
type Operation struct {
	Client int `json:"client"`
	// Invoke is the time before the request was sent, and Return the time after the response
	// arrived, both on the same monotonic clock. Return is meaningless if the outcome is unknown.
	Invoke  time.Duration `json:"invoke"`
	Return  time.Duration `json:"return"`
	Outcome Outcome       `json:"outcome"`
	// Steps lists the operation's steps. Steps on the same object take effect in this order.
	Steps []Step `json:"steps"`
}

// String formats the operation for reports.
func (o Operation) String() string {
	steps := make([]string, len(o.Steps))
	for i, s := range o.Steps {
		steps[i] = s.String()
		if s.Verb.reads() && o.Outcome != OK {
			steps[i] = fmt.Sprintf("read %v", s.Object)
		}
	}
	until := o.Return.String()
	if o.Outcome == Unknown {
		until = "?"
	}
	return fmt.Sprintf("client %d, %v to %s, %v: %s", o.Client, o.Invoke, until, o.Outcome, strings.Join(steps, ", "))
}

// History holds the operations of all clients, in any order.
type History []Operation

// Count returns the number of operations with outcome o.
func (h History) Count(o Outcome) int {
	n := 0
	for i := range h {
		if h[i].Outcome == o {
			n++
		}
	}
	return n
}

// Write writes the history to w, one JSON object per line.
func (h History) Write(w io.Writer) error {
	e := json.NewEncoder(w)
	for i := range h {
		if err := e.Encode(h[i]); err != nil {
			return fmt.Errorf("history: %w", err)
		}
	}
	return nil
}

// ReadHistory reads a history in the format of [History.Write].
func ReadHistory(r io.Reader) (History, error) {
	var h History
	for d := json.NewDecoder(r); ; {
		var o Operation
		err := d.Decode(&o)
		if err == io.EOF { // io.EOF is returned unwrapped
			return h, nil
		}
		if err != nil {
			return nil, fmt.Errorf("history, operation %d: %w", len(h), err)
		}
		h = append(h, o)
	}
}
