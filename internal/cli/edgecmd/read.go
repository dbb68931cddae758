package edgecmd

import (
	"strings"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// readFlags are the consistency flags of "list".
type readFlags struct {
	consistency string
	after       []string
}

var consistencies = map[string]edgev1.Consistency{
	"linearizable": edgev1.Consistency_CONSISTENCY_LINEARIZABLE,
	"session":      edgev1.Consistency_CONSISTENCY_SESSION,
	"eventual":     edgev1.Consistency_CONSISTENCY_EVENTUAL,
}

func (f *readFlags) add(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.consistency, "consistency", "",
		"which transactions must reach the database before it is read: "+
			"linearizable (all acknowledged transactions), session (those given with --after) or eventual (none; the default)")
	cmd.Flags().StringSliceVar(&f.after, "after", nil,
		"ID of a transaction that the list must reflect (requires --consistency session); may be repeated")
	_ = cmd.RegisterFlagCompletionFunc("consistency",
		cobra.FixedCompletions([]string{"linearizable", "session", "eventual"}, cobra.ShellCompDirectiveNoFileComp))
}

// check validates the flags.
func (f *readFlags) check() error {
	switch _, known := consistencies[f.consistency]; {
	case !known && f.consistency != "":
		names := []string{"linearizable", "session", "eventual"}
		return usagef("--consistency: %q is not one of %s%s", f.consistency, strings.Join(names, ", "), suggest.Hint(f.consistency, names))
	case len(f.after) > 0 && f.consistency != "session":
		return usagef("--after requires --consistency session")
	}
	return nil
}

// addList adds the "list CONCERN" command. If the service has List RPCs, they share the same "list"
// command.
func addList(root *cobra.Command, cfg Config, opts *options) {
	cmd := child(root, "list")
	if cmd == nil {
		cmd = &cobra.Command{Use: "list", Args: cobra.ArbitraryArgs}
		root.AddCommand(cmd)
	}
	cmd.Use, cmd.Short = "list CONCERN", "List the instances of a Concern"
	cmd.Long = `List the instances of a Concern from the database.

  --filter 'player_id = "p1" AND currency.gold >= 100'
  --order-by 'currency.gold desc, fullname'

A filter compares fields with values by using the operators =, !=, <, <=, > and >=. The
operator ":" tests whether a list field contains a value, and "field:*" whether a field is set.
A string that ends in *, such as "abc*", matches by prefix. Combine conditions with AND, OR,
NOT and parentheses. Mixing AND and OR requires parentheses.

With --watch, the command prints the list and then each change to it, until it is interrupted.
--page-size then limits the list to its first rows. If the connection breaks, the command tries
each address in --edge, and prints the changes that it has missed. With --json, each update is
printed as a JSON object on its own line.`
	in, reading := &edgev1.ListRequest{}, &readFlags{}
	flags := cmd.Flags()
	flags.StringVar(&in.Filter, "filter", "", "list only instances that match this expression")
	flags.StringVar(&in.OrderBy, "order-by", "",
		"comma-separated fields to sort by; add desc after a field for descending order (default: sort by the instance's key)")
	flags.Int32Var(&in.PageSize, "page-size", 0, "number of instances per page, at most 1000 (default 50)")
	flags.StringVar(&in.PageToken, "page-token", "", "fetch the next page, using the token from the previous page")
	watch := flags.Bool("watch", false, "keep running, and print each change to the list")
	reading.add(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) != 1 {
			return usagef("%s needs the name of one Concern", cmd.CommandPath())
		}
		if err := reading.check(); err != nil {
			return err
		}
		in.Concern, in.Consistency, in.After = strings.ReplaceAll(args[0], "-", "_"), consistencies[reading.consistency], reading.after
		addr, err := address(cfg, opts)
		if err != nil {
			return err
		}
		if *watch {
			limit := uint32(in.GetPageSize()) // the edge rejects what a negative number becomes
			return watchList(cmd, addr, &edgev1.SubscribeListRequest{
				Concern: in.GetConcern(), Filter: in.GetFilter(), OrderBy: in.GetOrderBy(), Limit: limit,
			}, opts, cfg)
		}
		out := &edgev1.ListResponse{}
		if err := call(cmd.Context(), addr, edgev1.ReadService_List_FullMethodName, in, out, opts, cfg); err != nil {
			return err
		}
		return showList(cmd, out, opts)
	}
}

func showList(cmd *cobra.Command, out *edgev1.ListResponse, opts *options) error {
	if opts.json {
		return show(cmd.OutOrStdout(), out, opts)
	}
	var b strings.Builder
	for _, i := range out.GetInstances() {
		m, err := i.GetInstance().UnmarshalNew()
		if err != nil {
			return &ExitError{Code: ExitOther, Err: err}
		}
		var item strings.Builder
		textMessage(&item, m.ProtoReflect(), "  ")
		b.WriteString("- " + strings.TrimPrefix(item.String(), "  "))
	}
	if _, err := cmd.OutOrStdout().Write([]byte(b.String())); err != nil {
		return &ExitError{Code: ExitOther, Err: err}
	}
	if len(out.GetInstances()) == 0 {
		_, _ = terminal.Fprintf(cmd.ErrOrStderr(), "nothing was found\n")
	}
	if out.GetNextPageToken() != "" {
		_, _ = terminal.Fprintf(cmd.ErrOrStderr(), "there are more: --page-token %s\n", out.GetNextPageToken())
	}
	return nil
}
