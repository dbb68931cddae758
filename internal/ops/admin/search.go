package admin

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/history"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// maxSteps limits the number of steps that a list shows for each transaction.
const maxSteps = 64

// endedStates are the states that a transaction can have in the history.
var endedStates = []string{logreader.StateCommitted, logreader.StateAborted, logreader.StateStuck}

// SearchTransactions implements adminv1.PlatformServiceServer.
func (s *transactionAPI) SearchTransactions(
	ctx context.Context, in *adminv1.SearchTransactionsRequest,
) (*adminv1.SearchTransactionsResponse, error) {
	size, err := PageSize(in.GetPageSize())
	if err := firstError(err, Check(in), s.catalog.checkConcern(in.GetConcern())); err != nil {
		return nil, err
	}
	if s.HistoryOff {
		return nil, txn.Errorf(errcode.FailedPrecondition,
			"the history is off; set storage.history in the platform file to keep ended transactions")
	}
	if s.History == nil {
		return nil, txn.Errorf(errcode.FailedPrecondition, "the history is in the primary database, "+
			"whose address is not configured in this process; use the portal, or supply the address")
	}
	q := history.Query{
		Request: in.GetRequest(), Caller: in.GetCaller(), States: in.GetStates(), Error: in.GetError(),
		Least: time.Duration(in.GetLongerThanMs()) * time.Millisecond, Limit: size,
	}
	for _, t := range []struct {
		to *time.Time
		ms int64
	}{{&q.Since, in.GetSinceMs()}, {&q.Until, in.GetUntilMs()}} {
		if t.ms > 0 {
			*t.to = time.UnixMilli(t.ms)
		}
	}
	q.After, err = parsePageToken(in.GetPageToken())
	if err != nil {
		return nil, err
	}
	q.Commands, err = s.commands(in.GetConcern(), in.GetCommand(), in.GetKey() != "")
	if err != nil {
		return nil, err
	}
	q.Functions, err = s.Types.functionsNamed(in.GetFunction())
	if err != nil {
		return nil, err
	}
	out := &adminv1.SearchTransactionsResponse{}
	if in.GetKey() != "" {
		q.ID, err = txn.ParseID(in.GetKey())
		if err != nil {
			q.ID = txn.ID{} // the key is not a transaction ID
		}
		q.Instances, err = s.Named(ctx, in.GetConcern(), in.GetKey())
		if err != nil {
			return nil, err
		}
		for _, i := range q.Instances {
			out.Instances = append(out.Instances, &adminv1.InstanceName{Concern: i.Concern, Key: i.Key})
		}
	}
	// The database cannot search the encoded payloads, so filter its pages here until one page of results is full.
	for {
		found, next, err := s.History.Search(ctx, q)
		if err != nil {
			return nil, kafka.Unavailable(err)
		}
		for i, e := range found {
			if s.Types.containsText(e, in.GetText()) {
				out.Transactions = append(out.Transactions, endedActivity(e))
			}
			// The token names the last entry that was examined, so the next page begins with the rest of this one.
			if len(out.GetTransactions()) == size && (i < len(found)-1 || next != (history.Place{})) {
				out.NextPageToken = strconv.FormatInt(quantity.FloorUnixMs(e.Ended), 10) + "." + e.ID.String()
				return out, nil
			}
		}
		q.After = next
		if next == (history.Place{}) {
			return out, nil
		}
	}
}

// containsText reports whether text occurs in the request, or in the payload or result of any step, ignoring case.
// It skips results that are whole instances, because most of their content predates the transaction.
func (t Types) containsText(e history.Ended, text string) bool {
	if text == "" {
		return true
	}
	text = strings.ToLower(text)
	calls, _ := txnstate.ResponseCalls(e.Txn, e.Answer)
	for _, step := range append(calls, e.Txn.GetCall()) {
		if strings.Contains(strings.ToLower(canonical(t.Payload(step))), text) {
			return true
		}
		if step.GetResult() != nil && !t.returnsInstance(step) &&
			strings.Contains(strings.ToLower(canonical(t.Result(step, step.GetResult()))), text) {
			return true
		}
	}
	return false
}

func parsePageToken(token string) (p history.Place, err error) {
	if token == "" {
		return p, nil
	}
	at, id, _ := strings.Cut(token, ".")
	ms, err := strconv.ParseInt(at, 10, 64)
	if err == nil {
		p.Ended = time.UnixMilli(ms)
		p.ID, err = txn.ParseID(id)
	}
	if err != nil {
		return p, txn.Errorf(errcode.InvalidArgument, "page_token is invalid; use the token from the previous page")
	}
	return p, nil
}

// commands returns the commands that match a Concern and a case-insensitive command name, either of
// which may be empty. keyed indicates that the search already filters by key. It returns nil if the
// search needs no filter on commands.
func (s *transactionAPI) commands(concern, command string, keyed bool) (out []history.Command, err error) {
	if command == "" && (concern == "" || keyed) {
		return nil, nil
	}
	known := map[string]bool{}
	for _, c := range s.Router.Config().GetConcerns() {
		for _, name := range s.Types.commands(c.GetName()) {
			known[name] = true
			if (concern == "" || concern == c.GetName()) && (command == "" || strings.EqualFold(command, name)) {
				out = append(out, history.Command{Concern: c.GetName(), Name: name})
			}
		}
	}
	if len(out) == 0 {
		return nil, invalid("command", "unknown command %q%s", command, suggest.Hint(command, slices.Sorted(maps.Keys(known))))
	}
	return out, nil
}

// shortName returns the name of a function without its package and its service.
func shortName(function string) string { return function[strings.LastIndex(function, ".")+1:] }

// isFunction reports whether given, a name that a user has entered, matches the full name of a function. The match
// ignores case, and given may omit leading components such as the package.
func isFunction(full, given string) bool {
	return strings.HasSuffix("."+strings.ToLower(full), "."+strings.ToLower(given))
}

// functionsNamed returns the full names of the functions that match name (see isFunction), or nil if name is empty. An
// unknown name that contains a dot is returned unchanged, because the history may mention functions that the program no
// longer has.
func (t Types) functionsNamed(name string) (out []string, err error) {
	if name == "" {
		return nil, nil
	}
	var short []string
	for _, full := range slices.Sorted(maps.Keys(t.Functions)) {
		short = append(short, shortName(full))
		if isFunction(full, name) {
			out = append(out, full)
		}
	}
	switch {
	case len(out) > 0:
		return out, nil
	case strings.Contains(name, "."):
		return []string{name}, nil
	}
	return nil, invalid("function", "unknown function %q%s; if this program no longer has it, use its full name",
		name, suggest.Hint(name, short))
}

// endedActivity converts a history entry to a list item.
func endedActivity(e history.Ended) *adminv1.Activity {
	calls, _ := txnstate.ResponseCalls(e.Txn, e.Answer) // the entry is useful without them
	if calls = txnstate.Named(nil, calls); len(calls) == 0 {
		calls = txnstate.Named(e.Txn, nil)
	}
	a := &adminv1.Activity{
		TxnId: e.ID.String(), State: e.State, SubmittedMs: ms(history.Began(e.ID, txnstate.DueMs(e.Txn), e.Ended)), EndedMs: ms(e.Ended),
		Attempts: e.Answer.GetAttempts(), Error: txnstate.StaffError(e.Answer),
		Function: cmp.Or(e.Txn.GetCall().GetFunction(), e.Answer.GetFunction()), Saga: txnstate.IsSaga(e.Txn),
		Request: e.Txn.GetRequest(), Caller: e.Txn.GetCaller(),
		StepCount: int32(len(calls)),
	}
	a.OriginalTxnId = originalOf(e.Answer)
	for _, s := range calls[:min(len(calls), maxSteps)] {
		a.Steps = append(a.Steps, &adminv1.ActivityStep{Concern: s.GetConcern(), Key: s.GetKey(), Command: s.GetCommand()})
	}
	return a
}

func count(n int, of string) string { return strconv.Itoa(n) + " " + of + choose(n == 1, "", "s") }

func choose(cond bool, yes, no string) string {
	if cond {
		return yes
	}
	return no
}
