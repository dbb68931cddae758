package edgecmd

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// readFlags are the consistency flags of "read CONCERN" and "list". If they are given, a read uses
// the edge's ReadService instead of the application's RPC, and can bypass the log.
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
		"how current the result must be: linearizable (reflects every acknowledged transaction; the read goes through "+
			"Kafka), session (reflects at least the transactions given with --after) or eventual (may be slightly stale)")
	cmd.Flags().StringSliceVar(&f.after, "after", nil,
		"ID of a transaction that the read must see (requires --consistency session); may be repeated")
	_ = cmd.RegisterFlagCompletionFunc("consistency",
		cobra.FixedCompletions([]string{"linearizable", "session", "eventual"}, cobra.ShellCompDirectiveNoFileComp))
}

// wanted validates the flags and reports whether --consistency was given.
func (f *readFlags) wanted() (bool, error) {
	_, known := consistencies[f.consistency]
	switch {
	case f.consistency == "" && len(f.after) > 0:
		return false, usagef("--after requires --consistency session")
	case f.consistency == "":
		return false, nil
	case !known:
		names := []string{"linearizable", "session", "eventual"}
		return false, usagef("--consistency: %q is not one of %s%s",
			f.consistency, strings.Join(names, ", "), suggest.Hint(f.consistency, names))
	case len(f.after) > 0 && f.consistency != "session":
		return false, usagef("--after requires --consistency session")
	}
	return true, nil
}

// read uses ReadService to read the instance that a Read<Concern> request identifies.
func (f *readFlags) read(
	ctx context.Context, addr, object string, request proto.Message, opts *options, cfg Config,
) (proto.Message, error) {
	key := ""
	request.ProtoReflect().Range(func(fd protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		if fd.Kind() == protoreflect.StringKind && !fd.IsList() && !fd.IsMap() {
			key = v.String()
		}
		return key == ""
	})
	name := strings.ReplaceAll(object, "-", "_")
	in := &edgev1.ReadRequest{Concern: name, Keys: []string{key}, Consistency: consistencies[f.consistency], After: f.after}
	out := &edgev1.ReadResponse{}
	if err := call(ctx, addr, edgev1.ReadService_Read_FullMethodName, in, out, opts, cfg); err != nil {
		return nil, err
	}
	if len(out.GetResults()) != 1 {
		return nil, &ExitError{Code: ExitOther, Err: errAnswers(len(out.GetResults()))}
	}
	a := out.GetResults()[0]
	switch {
	case a.GetError() != nil:
		return nil, callError(rpcstatus.Of(txnstate.ErrorFromProto(a.GetError())).Err(), addr, opts, cfg)
	case a.GetInstance() == nil:
		return nil, &ExitError{Code: ExitRefused, Err: errMissing(name, key)}
	}
	instance, err := a.GetInstance().UnmarshalNew()
	if err != nil {
		return nil, &ExitError{Code: ExitOther, Err: err}
	}
	return instance, nil
}

func errAnswers(n int) error { return fmt.Errorf("requested one instance but received %d results", n) }

func errMissing(concern, key string) error { return fmt.Errorf("%s %q does not exist", concern, key) }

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
NOT and parentheses. Unlike in SQL, OR has higher precedence than AND.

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
	flags.Lookup("consistency").Usage = "which transactions must reach the database before it is read: " +
		"linearizable (all acknowledged transactions), session (those given with --after) or eventual (none; the default)"
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) != 1 {
			return usagef("%s needs the name of one Concern", cmd.CommandPath())
		}
		if _, err := reading.wanted(); err != nil {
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
