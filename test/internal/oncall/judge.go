package oncall

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// span is a range of rounds, without end.
type span struct{ begin, end int }

// outages returns the spans in which requests kept failing. One begins with a round in which a quarter of the requests
// fail. It continues while that holds for the last two rounds together, because timeouts come in waves, or while all
// clients wait.
func outages(rounds []round) (all []span) {
	failing := false
	for i, r := range rounds {
		failed, served := r.failed, r.served
		if failing {
			failed, served = failed+rounds[i-1].failed, served+rounds[i-1].served
		}
		allWait := r.failed+r.served == 0 && r.waiting > 0
		bad := failed > 0 && 3*failed >= served && (r.failed > 0 || r.waiting > 0)
		switch {
		case failing && (bad || allWait):
			all[len(all)-1].end = i + 1
		case bad:
			all, failing = append(all, span{i, i + 1}), true
		default:
			failing = false
		}
	}
	return all
}

// lastingOutages returns the outages that are long enough to be judged.
func lastingOutages(rounds []round) []span {
	return slices.DeleteFunc(outages(rounds), func(o span) bool { return o.end-o.begin < noticeRounds })
}

// describe lists the rounds of the lasting outages.
func describe(rounds []round) string {
	var text strings.Builder
	for _, o := range lastingOutages(rounds) {
		for i := o.begin; i < o.end; i++ {
			r := rounds[i]
			fmt.Fprintf(&text, "\nround %d: %d served, %d waiting, %d failed (%v)", i, r.served, r.waiting, r.failed, r.failure)
			if r.checked > 0 {
				fmt.Fprintf(&text, "; status took %v, red: %t", r.checked.Round(time.Millisecond), r.red)
			}
		}
	}
	return text.String()
}

// judge returns an error if status or the alerts have missed an outage.
func judge(rounds []round, r rules) error {
	var missed []error
	for _, o := range lastingOutages(rounds) {
		n := o.end - o.begin
		what := fmt.Sprintf("requests failed for %d rounds of %v, from round %d", n, interval, o.begin)
		if !slices.ContainsFunc(rounds[o.begin:o.end], func(r round) bool { return r.red }) {
			missed = append(missed, fmt.Errorf("%s, but status was never red", what))
		}
		firing, pending, err := r.evaluate(rounds, span{o.begin, min(o.end, o.begin+pageRounds)})
		switch {
		case err != nil && len(missed) == 0:
			return err
		case err != nil, len(firing) > 0:
		case n >= pageRounds:
			missed = append(missed, fmt.Errorf("%s, but no alert fired; pending: %v", what, pending))
		case len(pending) == 0:
			missed = append(missed, fmt.Errorf("%s, but no alert was pending", what))
		}
	}
	return errors.Join(missed...)
}
