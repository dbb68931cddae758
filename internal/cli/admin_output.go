package cli

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/ops/healthcheck"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// printerFor adapts a function that prints one message type to the signature of adminCommand.text.
func printerFor[M proto.Message](show func(io.Writer, M)) func(io.Writer, proto.Message) {
	return func(w io.Writer, m proto.Message) { show(w, m.(M)) }
}

// printFields prints every field of a response.
func printFields(w io.Writer, out proto.Message) { _ = edgecmd.WriteText(w, out) }

// printUpdate prints the actions and the result of publishing a version.
func printUpdate(w io.Writer, u *adminv1.UpdatePlatformResponse) {
	p := linePrinter(w)
	for _, a := range u.GetActions() {
		p("%s", a.GetText())
	}
	if c := u.GetCheck(); c != nil {
		each := func(label string, lines []string) {
			for _, line := range lines {
				p("%s: %s", label, line)
			}
		}
		if len(c.GetConflicts())+len(c.GetUnchecked()) == 0 {
			p("the running program and this one can run together")
		}
		each("note", c.GetNotes())
		each("no way back", c.GetIrreversible())
		each("not checked", c.GetUnchecked())
		each("conflict", c.GetConflicts())
		each("violation", c.GetViolations())
	}
	for _, warning := range u.GetWarnings() {
		p("warning: %s", warning)
	}
	switch u.GetResult() {
	case "nothing_to_do":
		p("nothing to do: version %d of %s in %s is published and every topic exists", u.GetVersion(), u.GetPlatform(), u.GetEnvironment())
		p("settings that are not published, such as preload, take effect when the processes restart")
		return
	case "dry_run":
		return
	}
	for _, note := range u.GetRepartition().GetNotes() {
		p("%s", note)
	}
	pause := ""
	if r := u.GetRepartition(); r.GetPauseMs() > 0 {
		pause = fmt.Sprintf("; longest pause %v", time.Duration(r.GetPauseMs())*time.Millisecond)
	} else if r != nil {
		pause = "; no processor was running"
	}
	p("done: version %d of %s in %s is published%s", u.GetVersion(), u.GetPlatform(), u.GetEnvironment(), pause)
	for _, m := range u.GetFenced() {
		if slices.Contains(m.GetRoles(), roleEdge) {
			p("fenced: transactions from %s are rejected until it is restarted", memberText(m))
		} else {
			p("fenced: %s will exit when it reads the fence, and must be restarted", memberText(m))
		}
	}
	for _, m := range u.GetMissing() {
		p("not acknowledged: %s", memberText(m))
	}
	if len(u.GetMissing()) == 0 {
		p("acknowledged by %s", plural(len(u.GetAcknowledged()), "member"))
	}
}

func memberText(m *adminv1.Member) string {
	return fmt.Sprintf("%s (%v on %s, since %s)", m.GetId(), m.GetRoles(), m.GetHost(), formatTime(m.GetStartedMs()))
}

func printStatus(w io.Writer, s *adminv1.PlatformStatus) {
	p := linePrinter(w)
	p("%s in %s, version %d, published %s by %s; %s", s.GetPlatform(), s.GetEnvironment(), s.GetVersion(),
		formatTime(s.GetPublishedMs()), s.GetAuthor(), plural(int(s.GetBrokers()), "broker"))
	p("")
	writeRows(w, columns("PROCESSOR: client, FROM: host, PARTITIONS: partitions, STANDBY: standby"), messages(s.GetWorkers()))
	p("")
	printLoad(w, healthcheck.Loads(s))
	p("PARTITION\tOWNER\tLAG")
	for _, c := range s.GetConcerns() {
		for _, part := range c.GetPartitions() {
			p("%s[%d]\t%s\t%s", c.GetName(), part.GetPartition(), cmp.Or(part.GetOwner(), "none"),
				formatCount(part.GetLag(), part.GetExact()))
		}
	}
	p("")
	p("TARGET\tCONCERN\tLAG\tWORKERS")
	for _, t := range s.GetStorage() {
		p("%s\t%s\t%s\t%s", t.GetTarget(), t.GetConcern(), formatCount(t.GetLag(), t.GetExact()), strings.Join(t.GetMembers(), ", "))
	}
	if len(s.GetSources()) > 0 {
		p("")
		p("SOURCE\tTOPIC\tLAG\tEDGES")
	}
	for _, x := range s.GetSources() {
		p("%s\t%s\t%s\t%s", x.GetName(), x.GetTopic(), formatCount(x.GetLag(), x.GetExact()), strings.Join(x.GetMembers(), ", "))
	}
	p("")
	writeRows(w, columns("DATABASE: target, STATE: state, ADDRESS: address"), messages(s.GetDatabases()))
	var open []string
	for _, state := range slices.Sorted(maps.Keys(s.GetWaiting())) {
		open = append(open, fmt.Sprint(s.GetWaiting()[state], " ", state))
	}
	if n := s.GetScheduledCalls(); n > 0 {
		open = append(open, plural(int(n), "scheduled call"))
	}
	if len(open) > 0 {
		p("open transactions: %s", strings.Join(open, ", "))
	}
	if o := s.GetOldestOpen(); o != nil {
		p("oldest open transaction: %s, %s, %s old, on %s[%d] %q",
			o.GetTxnId(), o.GetState(), age(o.GetSubmittedMs()), o.GetConcern(), o.GetPartition(), o.GetKey())
	}
	for _, problem := range s.GetProblems() {
		indent := ""
		if problem.GetCausedBy() != "" {
			indent = "  likely effect: "
		}
		p("%s%s", indent, oneLine(health.Text(problem)))
	}
	if len(s.GetProblems()) == 0 {
		p("no problems")
	}
}

// oneLine joins the lines of text. Connection errors have one line per address tried.
func oneLine(text string) string {
	return strings.ReplaceAll(strings.ReplaceAll(text, "\n\t", " "), "\n", "; ")
}

func printResolution(w io.Writer, r *adminv1.ResolveTransactionResponse) {
	if len(r.GetAt()) > 0 {
		writeRows(w, columns("STATE: state, CONCERN: concern, PARTITION: partition, KEY: key, ACCESS: access, "+
			"ATTEMPT: attempt, SAGA ATTEMPT: saga_attempt"), messages(r.GetAt()))
	}
	for _, e := range r.GetEvidence() {
		_, _ = terminal.Fprintf(w, "evidence: %s\n", e)
	}
	_, _ = terminal.Fprintf(w, "result: %s\n", r.GetResult())
}

func printPlatform(w io.Writer, v *rkcyv1.PlatformVersion) {
	for _, line := range versionLines(v) {
		_, _ = terminal.Fprintf(w, "%s\n", line)
	}
}

// printRecord writes a record as a line, and its content below it.
func printRecord(w io.Writer, r *adminv1.WatchedRecord) {
	place := fmt.Sprintf("%s[%d]@%d", cmp.Or(r.GetConcern(), "platform"), r.GetPartition(), r.GetOffset())
	line := fmt.Sprintf("%s %-8s %-24s %-11s %s", formatTimeMillis(r.GetTimeMs()), r.GetKind(), place, r.GetWhat(),
		cmp.Or(r.GetTxnId(), "-"))
	if r.GetKey() != "" {
		line += fmt.Sprintf(" %q", r.GetKey())
	}
	if r.GetText() != "" {
		line += " " + strings.ReplaceAll(r.GetText(), "\n", "; ")
	}
	_, _ = terminal.Fprintf(w, "%s\n", line)
	if r.GetRecord() != nil {
		_, _ = io.WriteString(w, indentedJSON(r.GetRecord(), "    ")+"\n")
	}
}

func printDeadLetter(w io.Writer, e *adminv1.DeadLetter) {
	p := linePrinter(w)
	p("%s %d, dead-lettered %s: %s", e.GetConcern(), e.GetOffset(), formatTime(e.GetTimeMs()), e.GetReason())
	p("from %s[%d]@%d, transaction %s, key %q", e.GetSourceTopic(), e.GetSourcePartition(), e.GetSourceOffset(),
		cmp.Or(e.GetTxnId(), "none"), e.GetKey())
	if e.GetFunction() != "" {
		p("function: %s", e.GetFunction())
	}
	p("disposition: %s; redrive: %s", e.GetDisposition(), cmp.Or(e.GetRedriveState(), "nothing"))
	_, _ = io.WriteString(w, indentedJSON(e.GetRecord(), "    ")+"\n")
}

func printInstance(w io.Writer, s *adminv1.InstanceView) {
	p := linePrinter(w)
	p("%s %q, partition %d", s.GetConcern(), s.GetKey(), s.GetPartition())
	switch {
	case s.GetSource() == "feed" && s.GetCommitted() == nil:
		p("committed: deleted by %s, at offset %d", s.GetTxnId(), s.GetOffset())
	case s.GetCommitted() == nil:
		p("committed: the instance does not exist")
	case s.GetSource() == "feed":
		p("committed: version %d by %s, at offset %d of the change feed", s.GetVersion(), s.GetTxnId(), s.GetOffset())
	default:
		p("committed: version %d, from the primary database; the recent part of the change feed has no change for "+
			"this instance; run \"db verify\" to search the whole feed", s.GetVersion())
	}
	value := func(v *structpb.Value) {
		if v != nil {
			p("  %s", jsonText(v.AsInterface()))
		}
	}
	value(s.GetCommitted())
	for _, h := range s.GetHolders() {
		p("lock: %s, held by %s, submitted %s ago", h.GetAccess(), h.GetTxnId(), age(h.GetSubmittedMs()))
		value(h.GetIntent())
	}
	waiters := 0
	for _, q := range s.GetQueue() {
		if q.GetScheduledCall() != "" && q.GetState() == logreader.StateDelayed {
			p("scheduled call %q: %s, due at %s, %s", q.GetScheduledCall(), q.GetFunction(), formatTime(q.GetDueMs()), q.GetTxnId())
			continue
		}
		waiters++
		p("waiter %d: %s, %s, %s, submitted %s ago", waiters, q.GetTxnId(), q.GetState(), q.GetAccess(), age(q.GetSubmittedMs()))
	}
	for _, d := range s.GetDatabases() {
		switch {
		case d.GetError() != "":
			p("database %s: query failed: %s", d.GetTarget(), firstLine(d.GetError()))
		case len(d.GetDiffers()) == 0 && d.GetRow() == nil:
			p("database %s: no row, as expected", d.GetTarget())
		case len(d.GetDiffers()) == 0 && s.GetSource() != "feed":
			p("database %s: version %d, not checked against the log", d.GetTarget(), d.GetVersion())
		case len(d.GetDiffers()) == 0:
			p("database %s: up to date, version %d", d.GetTarget(), d.GetVersion())
		default:
			p("database %s: version %d, differs", d.GetTarget(), d.GetVersion())
			for _, diff := range d.GetDiffers() {
				p("  %s", diff)
			}
		}
	}
}

func printTrace(w io.Writer, t *adminv1.TransactionTrace) {
	line := func(name, text string) {
		if text != "" {
			_, _ = terminal.Fprintf(w, "%s\t%s\n", name, text)
		}
	}
	if t.GetSummary() != "" {
		_, _ = terminal.Fprintf(w, "%s\n\n", t.GetSummary())
	}
	for _, c := range columns("transaction: txn_id, state: state, request: request, function: function, " +
		"caller: caller, submitted: submitted_ms, not before: not_before_ms, ended: ended_ms, attempts: attempts, " +
		"repeat of: original_txn_id, trace: trace_id") {
		line(c.heading, fieldText(t.ProtoReflect(), c.fields[0]))
	}
	if e := t.GetError(); e != nil {
		line("error", strings.TrimPrefix(e.GetCode().String(), "CODE_")+": "+e.GetMessage())
	}
	if t.GetSaga() {
		line("isolation", "saga")
	}
	for _, name := range []string{"cause", "payload", "response"} {
		line(name, fieldText(t.ProtoReflect(), name))
	}
	for i, s := range t.GetSteps() {
		_, _ = terminal.Fprintf(w, "\n")
		printStep(line, fmt.Sprintf("step %d", i+1), "  ", s)
	}
	for _, s := range t.GetOtherChanges() {
		_, _ = terminal.Fprintf(w, "\n")
		printStep(line, cmp.Or(s.GetOutcome(), "change"), "  ", &adminv1.TracedStep{
			Access: s.GetConcern() + " " + s.GetKey(), Before: s.GetBefore(), After: s.GetAfter(), Changed: true,
			BeforeUnknown: s.GetBeforeUnknown(), BeforeVersion: s.GetBeforeVersion(), AfterVersion: s.GetAfterVersion(),
		})
	}
	if len(t.GetRecords()) > 0 {
		_, _ = terminal.Fprintf(w, "\n")
	}
	for _, r := range t.GetRecords() {
		what := r.GetWhat()
		if r.GetKey() != "" {
			what += fmt.Sprintf(" %q", r.GetKey())
		}
		line(fmt.Sprintf("%s[%d] @%d", r.GetTopic(), r.GetPartition(), r.GetOffset()), fmt.Sprintf("%s  %s %s",
			formatTimeMillis(r.GetTimeMs()), what, r.GetText()))
	}
	if t.GetTruncated() {
		_, _ = terminal.Fprintf(w, "some records may be omitted\n")
	}
}

// printStep passes the lines that describe a step, and the calls within it, to the line function.
func printStep(line func(name, text string), name, indent string, s *adminv1.TracedStep) {
	text := s.GetAccess()
	if s.GetCommand() != "" {
		text = fmt.Sprintf("%s.%s %s, %s", s.GetConcern(), s.GetCommand(), s.GetKey(), text)
	} else if s.GetFunction() != "" {
		text = s.GetFunction() + ", " + text
	}
	if s.GetUntilMs() > 0 {
		text += " until " + formatTime(s.GetUntilMs())
	}
	if s.GetAdded() {
		text += ", added by the processor"
	}
	if s.GetOutcome() != "" {
		text += ": " + s.GetOutcome()
	}
	line(name, text)
	for _, field := range []string{"payload", "result", "before", "after"} {
		line(indent+field, fieldText(s.ProtoReflect(), field))
	}
	if e := s.GetError(); e != nil {
		line(indent+"error", strings.TrimSuffix(errcode.Name(e.GetCode())+": "+e.GetMessage(), ": "))
	}
	if s.GetBeforeUnknown() {
		line(indent+"version", fmt.Sprintf("? -> %d", s.GetAfterVersion()))
	} else if s.GetChanged() {
		line(indent+"version", fmt.Sprintf("%d -> %d", s.GetBeforeVersion(), s.GetAfterVersion()))
	}
	line(indent+"compensation", s.GetCompensation())
	for i, call := range s.GetCalls() {
		printStep(line, fmt.Sprintf("%scall %d", indent, i+1), indent+"  ", call)
	}
}

func printSearchResults(w io.Writer, out *adminv1.SearchTransactionsResponse) {
	if len(out.GetTransactions()) == 0 {
		_, _ = terminal.Fprintf(w, "no ended transaction matches\n")
	}
	for _, t := range out.GetTransactions() {
		printActivity(w, t)
	}
}

// printActivity prints a transaction on one line: its end time (or its submission time, if it is
// still open), state, ID, duration, request, caller, instances and error.
func printActivity(w io.Writer, t *adminv1.Activity) {
	if t.GetAfterGap() {
		_, _ = terminal.Fprintf(w, "some transactions are not shown, because too many have ended at once; add a filter\n")
	}
	at, took := t.GetEndedMs(), (time.Duration(t.GetEndedMs()-t.GetSubmittedMs()) * time.Millisecond).String()
	var commands, instances []string
	add := func(list *[]string, one string) {
		if !slices.Contains(*list, one) {
			*list = append(*list, one)
		}
	}
	for _, s := range t.GetSteps() {
		add(&commands, s.GetCommand())
		add(&instances, s.GetConcern()+" "+s.GetKey())
	}
	text := cmp.Or(t.GetRequest(), t.GetFunction(), strings.Join(commands, "+"))
	if f := t.GetFunction(); f != text && f != "" && !strings.HasSuffix(f, "."+text) {
		text += " (" + f + ")"
	}
	if t.GetCaller() != "" {
		text += " by " + t.GetCaller()
	}
	if len(instances) > 0 {
		text += " on " + strings.Join(instances, ", ")
	}
	if more := int(t.GetStepCount()) - len(t.GetSteps()); more > 0 {
		text += fmt.Sprintf(" and %d more steps", more)
	}
	if t.GetOriginalTxnId() != "" {
		text += " (repeat of " + t.GetOriginalTxnId() + ")"
	}
	if e := t.GetError(); e != nil {
		text += ": " + firstLine(e.GetMessage())
	}
	_, _ = terminal.Fprintf(w, "%s %-9s %s %5s %s\n", formatTime(at), t.GetState(), t.GetTxnId(), took, text)
}

func printNodes(w io.Writer, out *adminv1.ListNodesResponse) {
	if len(out.GetNodes()) == 0 { // an unfiltered list always includes the responding edge, so the filter matched nothing
		_, _ = terminal.Fprintf(w, "no node is in that replica set; omit --replica-set and add --json to see the sets of all nodes\n")
		return
	}
	_, _ = terminal.Fprintf(w, "NODE\tROLES\tGRPC\tHTTP\tTUNNEL\tGOSSIP\t\n")
	for _, n := range out.GetNodes() {
		self := ""
		if n.GetId() == out.GetSelf() {
			self = "(this edge)"
		}
		_, _ = terminal.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", n.GetId(), strings.Join(n.GetRoles(), ","),
			cmp.Or(n.GetGrpc(), "-"), cmp.Or(n.GetHttp(), "-"), cmp.Or(n.GetTunnel(), "-"), cmp.Or(n.GetGossip(), "-"), self)
	}
}

// write prints v as JSON if asJSON is set. Otherwise it passes the text callback a writer that
// aligns tab-separated columns.
func write(out io.Writer, asJSON bool, v any, text func(io.Writer)) error {
	if asJSON {
		return terminal.WriteJSON(out, v)
	}
	w := tabwriter.NewWriter(out, 0, 8, 2, ' ', 0)
	text(w)
	return w.Flush()
}

// linePrinter returns a function that prints a line to w. It ignores errors, so w should be a buffer, whose Flush reports them.
func linePrinter(w io.Writer) func(format string, args ...any) {
	return func(format string, args ...any) { _, _ = terminal.Fprintf(w, format+"\n", args...) }
}
