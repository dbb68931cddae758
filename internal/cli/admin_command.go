package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// adminCommand exposes a method of the rkcy.admin.v1 services as a command. The request's fields
// become its arguments and flags, and the .proto comments become its help.
type adminCommand struct {
	// use is the command's path and arguments, such as "dead-letters show CONCERN OFFSET".
	use string
	// mode is the flag that selects this adminCommand instead of the first one with the same path. Without one, it is
	// selected by the absence of arguments.
	mode string
	// method is the method's name, as Service.Method.
	method string
	// without is a space-separated list of request fields that get no flag.
	without string
	// examples are the arguments of the examples in the help. {c} is replaced by a Concern's name.
	examples []string
	// timeout is the default of --timeout. If it is 0, the command has no time limit.
	timeout time.Duration
	// reveals is true if the output can contain sensitive fields. It adds the --reveal flag.
	reveals bool
	// databases is true if the command connects to the storage targets.
	databases bool
	// watch adds --watch, which repeats the call.
	watch bool
	// edge marks a method that only an edge can serve.
	edge bool
	// publishes marks a command that publishes the platform file, possibly as the first version.
	publishes bool
	// prepare, if not nil, completes the request before it is sent.
	prepare func(app node.Application, f *platformFlags, in proto.Message) error
	// note, if not nil, returns a remark to print on standard error before the call, or "". It is not used with --json.
	note func(ctx context.Context, c caller) string
	// table defines the columns for the list in the response.
	table []column
	// empty is the message that is printed instead of the table if the list has no elements.
	empty string
	// text, if not nil, prints the response instead of table. Streaming methods must set it.
	text func(w io.Writer, out proto.Message)
	// failure, if not nil, derives the command's error from a response, after it is printed.
	failure func(out proto.Message) error
}

// path returns the words of use that name the command.
func (o *adminCommand) path() []string {
	words := strings.Fields(o.use)
	if i := slices.IndexFunc(words, func(w string) bool { return w != strings.ToLower(w) }); i >= 0 {
		return words[:i]
	}
	return words
}

// descriptor returns the descriptor of the command's method.
func (o *adminCommand) descriptor() protoreflect.MethodDescriptor {
	service, method, _ := strings.Cut(o.method, ".")
	for _, file := range []protoreflect.FileDescriptor{
		adminv1.File_rkcy_admin_v1_admin_proto, adminv1.File_rkcy_admin_v1_platform_proto,
		adminv1.File_rkcy_admin_v1_cluster_proto,
	} {
		if s := file.Services().ByName(protoreflect.Name(service)); s != nil {
			return s.Methods().ByName(protoreflect.Name(method))
		}
	}
	return nil
}

// responseAnnotation is the command annotation that names the message printed with --json. The
// reference documentation is generated from it.
const responseAnnotation = "response"

// command builds the cobra command for app.
func (o adminCommand) command(app node.Application, comments edgecmd.Comments) *cobra.Command {
	m := o.descriptor()
	f := platformFlags{publishes: o.publishes, databases: o.databases}
	summary, more := comments.Method(m)
	path := o.path()
	cmd := &cobra.Command{
		Use:   strings.Join(strings.Fields(o.use)[len(path)-1:], " "),
		Short: strings.TrimSuffix(strings.Join(strings.Fields(summary), " "), "."),
		Long:  strings.TrimSpace(summary + "\n\n" + more), Args: cobra.ArbitraryArgs,
		Annotations: map[string]string{responseAnnotation: "message `" + string(m.Output().FullName()) + "`"},
	}
	if o.edge && o.mode != "" {
		cmd.Long += "\nThis asks an edge instead of the brokers; --edge then has the same default as for \"edge\"."
	}
	assigns := strings.HasSuffix(o.use, assignments)
	if assigns {
		cmd.Long += "\n" + assignmentsHelp
	}
	if m.IsStreamingServer() {
		cmd.Annotations[responseAnnotation] += ", one per line"
	}
	for _, e := range o.examples {
		if o.mode != "" {
			e = "--" + o.mode + " " + e
		}
		cmd.Example += strings.TrimRight(fmt.Sprintf("\n  %s %s %s",
			app.Name, strings.Join(path, " "), strings.ReplaceAll(e, "{c}", firstConcern(app))), " ")
	}
	cmd.Example = strings.TrimPrefix(cmd.Example, "\n")
	switch {
	case !o.edge:
		f.add(cmd, app, o.timeout)
		f.addEdge(cmd)
		edgecmd.AddCredentialFlags(cmd, edgeConfig(app))
		hideInherited(cmd)
	case len(path) == 1, o.mode == "": // it has no group to inherit these flags from, or a later mode would hide them
		edgecmd.AddFlags(cmd, edgeConfig(app))
		cmd.Flags().AddFlagSet(cmd.PersistentFlags())
	}
	if o.reveals {
		f.addReveal(cmd)
	}
	watch := false
	if o.watch {
		cmd.Flags().BoolVar(&watch, "watch", false,
			"repeat the command every second until interrupted, and print the result whenever it changes")
	}
	without := append(strings.Fields(o.without), "page_token", "file")
	paged := m.Output().Fields().ByName("next_page_token") != nil
	if !paged {
		without = append(without, "page_size")
	}
	fields := edgecmd.NewFields(cmd, m, comments, without...)
	request := edgecmd.NewMessage(m.Input())
	fields.Complete(func(field string) []string {
		if field == "concern" {
			return app.ConcernNames()
		}
		return admin.Values(request, field)
	})
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		named := len(args)
		if assigns {
			named = min(named, fields.Args())
		}
		in, err := fields.Request(args[:named])
		if err != nil {
			return err
		}
		if named < len(args) {
			if err := assign(app, in, args[named:]); err != nil {
				return err
			}
		}
		if o.prepare != nil {
			if err := o.prepare(app, &f, in); err != nil {
				return err
			}
		}
		if of, ok := in.(interface{ GetConcern() string }); ok {
			if err := knownConcern(app, of.GetConcern()); err != nil {
				return err
			}
		}
		if err := admin.Check(in); err != nil {
			return fields.Fault(err)
		}
		if o.edge {
			return f.atEdge(cmd, app, func(ctx context.Context, c caller) error { return o.run(ctx, cmd, c, m, in, f.json, watch) })
		}
		return f.call(cmd, app, m, func(ctx context.Context, c caller) error {
			if watch && f.timeout > 0 { // the time limit is for each repetition, because only an interrupt ends the command
				return o.run(cmd.Context(), cmd, c.within(f.timeout), m, in, f.json, watch)
			}
			return fields.NameSwitch(o.run(ctx, cmd, c, m, in, f.json, watch))
		})
	}
	return cmd
}

// knownConcern returns a usage error if the program has no Concern with that name, so that a typo
// fails without contacting a server.
func knownConcern(app node.Application, name string) error {
	known := app.ConcernNames()
	if name == "" || len(known) == 0 || slices.Contains(known, name) {
		return nil
	}
	return usagef("%s has no Concern %q%s; available Concerns: %s", app.Name, name, suggest.Hint(name, known), strings.Join(known, ", "))
}

// watchPause is the interval of --watch.
const watchPause = time.Second

// run calls the method and prints its responses.
func (o *adminCommand) run(
	ctx context.Context, cmd *cobra.Command, c caller, m protoreflect.MethodDescriptor, in proto.Message, asJSON, watch bool,
) error {
	out, width := cmd.OutOrStdout(), 0
	if !asJSON {
		width = terminalWidth(out)
		if o.note != nil {
			if note := o.note(ctx, c); note != "" {
				_, _ = terminal.Fprintf(cmd.ErrOrStderr(), "%s\n", note)
			}
		}
	}
	if m.IsStreamingServer() {
		err := c(ctx, m, in, func() {
			if ends, ok := in.(interface{ GetOnce() bool }); !asJSON && (!ok || !ends.GetOnce()) {
				_, _ = terminal.Fprintf(cmd.ErrOrStderr(), "following; press Ctrl-C to stop\n")
			}
		}, func(one proto.Message) error {
			var line strings.Builder
			err := o.write(&line, one, asJSON)
			if err == nil {
				_, err = io.WriteString(out, fold(line.String(), width))
			}
			return err
		})
		if cmd.Context().Err() != nil {
			return nil //nolint:nilerr // an interrupt is not an error
		}
		return err
	}
	previous := "" // the last result or failure that was printed
	show := func(response proto.Message) error {
		var shown strings.Builder
		if err := o.write(&shown, response, asJSON); err != nil {
			return err
		}
		if !asJSON {
			printSummary(&shown, in, response)
		}
		if shown.String() == previous {
			return nil
		}
		previous = shown.String()
		_, err := io.WriteString(out, fold(previous, width))
		return err
	}
	for first := true; ; first = false {
		response, more, err := callAllPages(ctx, c, m, in)
		if watch && cmd.Context().Err() != nil {
			return nil //nolint:nilerr // an interrupt is not an error
		}
		switch {
		case err == nil:
			if err := show(response); err != nil {
				return err
			}
		case first:
			return err
		case err.Error() != previous: // the call has worked before, and an outage is what an operator watches for
			previous = err.Error()
			edgecmd.WarnOfRetry(cmd, err)
		}
		if more && !watch {
			_, _ = terminal.Fprintf(cmd.ErrOrStderr(), "more results are available; raise --limit to see them\n")
		}
		if !watch && o.failure != nil {
			return o.failure(response)
		}
		if !watch {
			return nil
		}
		select {
		case <-cmd.Context().Done():
			return nil
		case <-time.After(watchPause):
		}
	}
}

// callAllPages calls a method repeatedly and merges the pages, until it has collected the number of
// results that the request's page_size specifies. The second result reports whether more are
// available.
func callAllPages(
	ctx context.Context, c caller, m protoreflect.MethodDescriptor, in proto.Message,
) (out proto.Message, more bool, err error) {
	size, token := m.Input().Fields().ByName("page_size"), m.Input().Fields().ByName("page_token")
	next := m.Output().Fields().ByName("next_page_token")
	request, left := in.ProtoReflect(), int64(0)
	if next != nil {
		if left = request.Get(size).Int(); left == 0 {
			left = admin.DefaultPage
		}
	}
	for {
		if next != nil {
			request.Set(size, protoreflect.ValueOfInt32(int32(min(left, admin.MaxPage))))
		}
		if err := c(ctx, m, in, nil, func(part proto.Message) error {
			if out == nil {
				out = part
			} else {
				out.ProtoReflect().Clear(next)
				proto.Merge(out, part) // concatenates the lists
			}
			if next != nil { // a page can be short, although it is not the last
				left -= int64(listOf(part.ProtoReflect()).Len())
			}
			return nil
		}); err != nil {
			return nil, false, err
		}
		if next == nil {
			return out, false, nil
		}
		at := out.ProtoReflect().Get(next)
		if left <= 0 || at.String() == "" {
			return out, at.String() != "", nil
		}
		request.Set(token, at)
	}
}

// write prints one response.
func (o *adminCommand) write(out io.Writer, response proto.Message, asJSON bool) error {
	if asJSON {
		raw, err := protojson.MarshalOptions{UseProtoNames: true, EmitDefaultValues: true}.Marshal(response)
		if err != nil {
			return err
		}
		return terminal.WriteJSON(out, json.RawMessage(raw)) // normalizes protojson's random whitespace
	}
	if o.descriptor().IsStreamingServer() { // streamed lines cannot be buffered for alignment
		o.text(out, response)
		return nil
	}
	w := tabwriter.NewWriter(out, 0, 8, 2, ' ', 0)
	if o.text != nil {
		o.text(w, response)
	} else {
		writeTable(w, response, o.table, o.empty)
	}
	return w.Flush()
}

// printSummary prints the closing lines of a command that changes the platform.
func printSummary(out io.Writer, in, response proto.Message) {
	dry, ok := in.(interface{ GetDryRun() bool })
	audited, changes := response.(interface{ GetAuditId() string })
	switch {
	case ok && dry.GetDryRun():
		_, _ = terminal.Fprintf(out, "dry run: nothing was done\n")
	case changes && audited.GetAuditId() != "":
		_, _ = terminal.Fprintf(out, "done, audit entry %s\n", audited.GetAuditId())
	}
	if warned, ok := response.(interface{ GetWarning() string }); ok && warned.GetWarning() != "" {
		_, _ = terminal.Fprintf(out, "warning: %s\n", warned.GetWarning())
	}
	if bulk, ok := response.(*adminv1.BulkResponse); ok && bulk.GetScheduledCallsSkipped() > 0 {
		skipped := plural(int(bulk.GetScheduledCallsSkipped()), "scheduled call")
		if bulk.GetScheduledCallsSkipped() >= admin.MaxPage { // the count stops there
			skipped = "at least " + skipped
		}
		_, _ = terminal.Fprintf(out, "left %s alone; select such calls with --scheduled-call NAME or '*'\n", skipped)
	}
	if more, ok := response.(interface{ GetMore() bool }); ok && more.GetMore() {
		_, _ = terminal.Fprintf(out, "stopped at --limit or --timeout; run the command again for the rest\n")
	}
}

// adminComments returns the comments of the admin services. Parsing them takes about 10 ms.
var adminComments = sync.OnceValue(func() edgecmd.Comments {
	return edgecmd.ReadComments(adminv1.OpenAPI, adminv1.PlatformOpenAPI, adminv1.ClusterOpenAPI)
})

// addAdminCommands adds each of the adminCommands to root, or to the command group that its path names. more has
// further modes, by path.
func addAdminCommands(root *cobra.Command, app node.Application, more map[string][]mode) {
	for list := adminCommands(); len(list) > 0; {
		path := list[0].path()
		var modes []mode
		for ; len(list) > 0 && slices.Equal(list[0].path(), path); list = list[1:] {
			modes = append(modes, mode{list[0].mode, list[0].command(app, adminComments())})
		}
		modes = append(modes, more[strings.Join(path, " ")]...)
		cmd, parent := modes[0].cmd, root
		if len(modes) > 1 {
			cmd = mergeModes(modes...)
		}
		if len(path) > 1 {
			parent = subcommand(root, path[0])
		}
		parent.AddCommand(cmd)
	}
}

func subcommand(parent *cobra.Command, name string) *cobra.Command {
	for _, c := range parent.Commands() {
		if c.Name() == name {
			return c
		}
	}
	return nil
}

// group returns a command that only holds subcommands.
func group(use, short string) *cobra.Command {
	return &cobra.Command{Use: use, Short: short, Args: cobra.ArbitraryArgs, RunE: edgecmd.Group}
}
