package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/verify"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// verifyResult is the output of "db verify --json".
type verifyResult struct {
	// Tables has an entry for each Concern and storage target whose comparison was completed.
	Tables []verifiedTable `json:"tables"`
	// Differences lists the first differences, up to --limit.
	Differences []difference `json:"differences"`
	// Constraints has an entry for each index and reference in each storage target.
	Constraints []verifiedConstraint `json:"constraints"`
}

// verifiedConstraint is the result of comparing the rows of a Concern with an index, or with the rows that they refer to.
type verifiedConstraint struct {
	Concern string `json:"concern"`
	Target  string `json:"target"`
	// Index is the name of a secondary index, or of the index of a unique field.
	Index string `json:"index,omitempty"`
	// Parent is the Concern that the rows refer to.
	Parent string `json:"parent,omitempty"`
	// Different is the number of missing and stale entries, or of rows without a parent.
	Different int64 `json:"different"`
	// Keys names the first such rows.
	Keys []string `json:"keys,omitempty"`
	// Skipped says why there was no comparison.
	Skipped string `json:"skipped,omitempty"`
}

// text returns the line for the result, and what to do about a difference.
func (c verifiedConstraint) text(program string) (line, remedy string) {
	subject, fault := "index "+c.Index, "missing or stale entries"
	remedy = fmt.Sprintf("index %s differs from its rows; run \"%s platform build-index %[1]s --again\"", c.Index, program)
	if c.Parent != "" {
		subject, fault = "references from "+c.Concern+" to "+c.Parent, "rows without a parent"
		remedy = fmt.Sprintf("rows of %s refer to a missing %s; create their parents, or change or delete them", c.Concern, c.Parent)
	}
	subject += " in " + c.Target + ": "
	switch {
	case c.Skipped != "":
		return subject + "not compared: " + c.Skipped, ""
	case c.Different == 0:
		return subject + "ok", ""
	}
	return fmt.Sprintf("%s%s: %d, including %q", subject, fault, c.Different, c.Keys), remedy
}

// verifiedTable counts the instances of one Concern in one storage target.
type verifiedTable struct {
	Concern string `json:"concern"`
	Target  string `json:"target"`
	// Checked is the number of instances that were compared with the log.
	Checked int64 `json:"checked"`
	// Unchecked is the number of rows whose last change is not in the log.
	Unchecked int64 `json:"unchecked"`
	// Cached is the number of instances that were also compared with a processor's cache.
	Cached int64 `json:"cached"`
	// Different is the number of instances that differ.
	Different int64 `json:"different"`
	// Carried is the number of differences carried over from an earlier run that did not record their keys.
	// They are not included in Different. This run cannot confirm that those instances have been repaired,
	// because their last changes may have expired from the log. Use --acknowledge to clear the count.
	Carried int64 `json:"carried"`
}

// difference is a row or a cached instance that is wrong.
type difference struct {
	Concern string `json:"concern"`
	Key     string `json:"key"`
	Target  string `json:"target"`
	// Kind is edited, deleted, inserted, unreadable, cached, uncertain or unresolved.
	Kind string `json:"kind"`
	// Text describes the difference.
	Text string `json:"text"`
}

func newVerify(app node.Application) *cobra.Command {
	var f platformFlags
	var targets []string
	var limit int
	var acknowledge string
	cmd := &cobra.Command{
		Use:   "verify [CONCERN...]",
		Short: "Compare the log, the caches, the database rows and their indexes",
		Long: fmt.Sprintf(`Compare the log, the caches, the database rows and their indexes, while the platform runs.

The command finds rows that another program has edited, deleted or inserted, and cached
instances that differ from the log. It reads the storage topics and the tables of the given
Concerns, or of all Concerns. A row whose last change is not in the log is counted as
unchecked, and is compared only with the cache. It also compares each active index and unique
field with the rows, and checks that each reference has its parent.

If anything differs, the exit code is %d, and "status" fails until the instances have been
repaired and the indexes rebuilt, or a later run finds no difference.`, edgecmd.ExitOther),
		Example:   fmt.Sprintf("  %[1]s db verify\n  %[1]s db verify %[2]s --target main --json", app.Name, firstConcern(app)),
		Args:      cobra.ArbitraryArgs,
		ValidArgs: storedConcerns(app),
		RunE: func(cmd *cobra.Command, args []string) error {
			if limit < 0 {
				return usagef("--limit: %d is negative", limit)
			}
			if cmd.Flags().Changed("acknowledge") && strings.TrimSpace(acknowledge) == "" || len(acknowledge) > admin.MaxReason {
				return usagef("--acknowledge: a reason of at most %d bytes is required for the audit log", admin.MaxReason)
			}
			concerns, err := choose("Concern", args, storedConcerns(app))
			if err != nil {
				return err
			}
			return f.withVerifier(cmd, app, targets, func(ctx context.Context, v *verify.Verifier, targets []string) error {
				return f.verify(ctx, cmd, app, v, verify.Request{Concerns: concerns, Targets: targets, Acknowledge: acknowledge}, limit)
			})
		},
	}
	f.add(cmd, app, 0)
	f.databases = true
	cmd.Flags().BoolVar(&f.reveal, "reveal", false, revealUsage)
	cmd.Flags().StringSliceVar(&targets, "target", nil,
		"check only this storage target; may be repeated (default: all). The caches are checked only if the primary is included")
	cmd.Flags().StringVar(&acknowledge, "acknowledge", "",
		"clear the differences that an earlier run has counted but not named, and record this reason in the audit log")
	cmd.Flags().IntVar(&limit, "limit", 100, "maximum number of differences to list; all are counted")
	return cmd
}

const revealUsage = "show the values of fields that are marked as sensitive, which are otherwise hidden"

// verify runs a request and prints its result.
func (f *platformFlags) verify(
	ctx context.Context, cmd *cobra.Command, app node.Application, v *verify.Verifier, r verify.Request, limit int,
) error {
	result, types := verifyResult{Tables: []verifiedTable{}, Differences: []difference{}, Constraints: []verifiedConstraint{}}, f.types(app)
	found := 0
	r.Found = func(d verify.Difference) {
		found++
		if found <= limit {
			result.Differences = append(result.Differences, describeDifference(types, d))
		}
	}
	r.Checked = func(c verify.Constraint) { result.Constraints = append(result.Constraints, verifiedConstraint(c)) }
	bar := &progressBar{out: cmd.ErrOrStderr(), width: terminalWidth(cmd.ErrOrStderr()), percent: -1}
	r.Progress = bar.set
	summaries, failure := v.Verify(ctx, r)
	bar.clear()
	var lines []string
	for _, c := range result.Constraints {
		line, remedy := c.text(app.Name)
		lines = append(lines, line)
		if remedy != "" {
			failure = errors.Join(&edgecmd.ExitError{Code: edgecmd.ExitOther, Err: errors.New(remedy)}, failure)
		}
	}
	var unchecked, carried int64
	for _, s := range summaries {
		result.Tables, unchecked, carried = append(result.Tables, verifiedTable(s)), unchecked+s.Unchecked, carried+s.Carried
	}
	if carried > 0 {
		failure = errors.Join(&edgecmd.ExitError{
			Code: edgecmd.ExitOther,
			Err: fmt.Errorf("an earlier run found %s without recording the keys, and the log may have lost the changes since; "+
				"once you have repaired all the instances, run \"%s db verify %s --acknowledge REASON\"",
				plural(int(carried), "more difference"), app.Name, strings.Join(r.Concerns, " ")),
		}, failure)
	}
	if len(summaries)+found == 0 {
		return failure
	}
	if err := write(cmd.OutOrStdout(), f.json, result, func(w io.Writer) {
		p := linePrinter(w)
		p("CONCERN\tTARGET\tCHECKED\tUNCHECKED\tCACHED\tDIFFERENT")
		for _, t := range result.Tables {
			p("%s\t%s\t%d\t%d\t%d\t%d", t.Concern, t.Target, t.Checked, t.Unchecked, t.Cached, t.Different)
		}
		for _, line := range lines {
			p("%s", line)
		}
		printDifferences(w, result.Differences)
		if found > limit {
			p("and %d more; raise --limit to see them", found-limit)
		}
		if unchecked > 0 {
			p("unchecked: %s whose last change is not in the log, because it has expired or the row is older than the log",
				plural(int(unchecked), "row"))
		}
		skipped := slices.ContainsFunc(result.Constraints, func(c verifiedConstraint) bool { return c.Skipped != "" })
		switch {
		case found > 0 || failure != nil:
		case skipped:
			p("no differences in what was compared; verify again once \"%s status\" shows all indexes as active", app.Name)
		default:
			p("no differences")
		}
	}); err != nil || found == 0 {
		return errors.Join(failure, err)
	}
	return errors.Join(&edgecmd.ExitError{
		Code: edgecmd.ExitOther,
		Err: fmt.Errorf("found %s; run \"%s instance repair CONCERN KEY --from SOURCE\" for each instance",
			plural(found, "difference"), app.Name),
	}, failure)
}

func printDifferences(w io.Writer, all []difference) {
	for _, d := range all {
		_, _ = terminal.Fprintf(w, "%s: %s %q: %s\n", d.Kind, d.Concern, d.Key, d.Text)
	}
}

func describeDifference(types admin.Types, d verify.Difference) difference {
	changes := func() string {
		return strings.Join(admin.Changes(stateTree(types, d.Concern, d.Expected), stateTree(types, d.Concern, d.Found)), "; ")
	}
	var text string
	switch d.Kind {
	case verify.KindEdited:
		text = fmt.Sprintf("the row in %s differs from the log: %s", d.Target, changes())
	case verify.KindDeleted:
		text = fmt.Sprintf("%s has no row, but the log has version %d", d.Target, d.Expected.GetVersion())
	case verify.KindInserted:
		text = fmt.Sprintf("%s has a row, but according to the log the instance does not exist", d.Target)
	case verify.KindUnreadable:
		text = fmt.Sprintf("in %s, %s", d.Target, pgclient.Redact(txn.AsError(d.Err).Message))
	case verify.KindCached:
		text = "the cache differs from the log: " + changes()
	case verify.KindUncertain:
		text = fmt.Sprintf("the row in %s differs from the cache, and the last change is not in the log: %s", d.Target, changes())
	case verify.KindUnresolved:
		text = fmt.Sprintf("an earlier run found a difference in %s, and the last change is no longer in the log", d.Target)
	}
	return difference{Concern: d.Concern, Key: d.Key, Target: d.Target, Kind: d.Kind, Text: text}
}

// stateTree returns the value and version of an instance as a JSON tree, or nil if it does not exist.
func stateTree(types admin.Types, concern string, i *rkcyv1.Instance) any {
	if i.GetVersion() == 0 {
		return nil
	}
	return types.Value(concern, &rkcyv1.Instance{Value: i.GetValue(), Version: i.GetVersion()})
}

// types returns the application's types, which mask sensitive fields unless --reveal is set.
func (f *platformFlags) types(app node.Application) admin.Types {
	if f.reveal {
		return app.Types().Revealed()
	}
	return app.Types()
}

// storedConcerns returns the names of the Concerns that have tables, including unique indexes.
func storedConcerns(app node.Application) (names []string) {
	for _, m := range app.Mappings() {
		names = append(names, m.Concern)
	}
	return names
}

// choose returns the names in known that are also in wanted, or all of known if wanted is empty. An
// unknown name is a usage error.
func choose(noun string, wanted, known []string) ([]string, error) {
	for _, name := range wanted {
		if !slices.Contains(known, name) {
			return nil, usagef("there is no %s %q%s; available: %s", noun, name, suggest.Hint(name, known), strings.Join(known, ", "))
		}
	}
	return slices.DeleteFunc(slices.Clone(known), func(name string) bool { return len(wanted) > 0 && !slices.Contains(wanted, name) }), nil
}

// withVerifier calls do with a Verifier and the names of its storage targets. These are the targets in
// wanted, or all published targets if wanted is empty.
func (f *platformFlags) withVerifier(
	cmd *cobra.Command, app node.Application, wanted []string, do func(context.Context, *verify.Verifier, []string) error,
) error {
	return f.withPlatform(cmd, app, func(ctx context.Context, l *platformAccess) error {
		published := l.version.GetConfig()
		names, err := choose("storage target", wanted, published.GetStorageTargets())
		if err := errors.Join(err, hasTarget(l.cfg)); err != nil {
			return err
		}
		c := verify.Config{
			Log: l.log, Published: published, Mappings: app.Mappings(), Targets: map[string]*pg.Target{},
			Primary: l.cfg.Primary().GetName(), Author: author(), References: map[string][]rkcyimpl.Reference{},
		}
		for _, d := range app.Concerns {
			c.References[d.Name] = d.References
		}
		defer func() {
			for _, target := range c.Targets {
				target.Close()
			}
		}()
		for _, t := range l.cfg.GetStorage().GetTargets() {
			if t.GetDsn() != "" && slices.Contains(names, t.GetName()) {
				target, err := openTarget(app, t, l.log.Logger)
				if err != nil {
					return err
				}
				c.Targets[t.GetName()] = target
			}
		}
		for _, name := range names {
			if c.Targets[name] == nil {
				return usagef("storage target %s has no address; set its dsn in the platform file, or override it with --set", name)
			}
		}
		return l.withClient(ctx, func(client *txnsubmit.Client) error {
			c.Client = client
			v, err := verify.New(c)
			if err != nil {
				return err
			}
			defer v.Close()
			return do(ctx, v, names)
		})
	})
}

// progressBar draws the progress of a command on one line of a terminal.
type progressBar struct {
	out io.Writer
	// width is the width of the terminal in columns, or 0 if out is not a terminal.
	width int
	// percent is the progress that is shown, or -1 if none is.
	percent int
}

// set advances the bar to a fraction between 0 and 1.
func (b *progressBar) set(done float64) {
	const label = len("[] 100% ")
	percent := min(int(done*100), 100)
	if b.width <= label || percent <= b.percent {
		return
	}
	b.percent = percent
	cells := min(b.width-label, 50)
	_, _ = terminal.Fprintf(b.out, "\r[%-*s] %3d%%", cells, strings.Repeat("=", cells*percent/100), percent)
}

// clear erases the bar.
func (b *progressBar) clear() {
	if b.percent >= 0 {
		_, _ = io.WriteString(b.out, "\r\x1b[K")
	}
}

// terminalWidth returns the width of w in columns, or 0 if w is not a terminal.
func terminalWidth(w io.Writer) int {
	f, ok := w.(*os.File)
	if !ok {
		return 0
	}
	width, _, err := term.GetSize(int(f.Fd()))
	if err != nil {
		return 0
	}
	return width
}
