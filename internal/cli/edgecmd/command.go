package edgecmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"
	"unicode"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// DefaultAddr is the default gRPC address of a local edge.
const DefaultAddr = defaults.GRPCAddr

// Config configures the commands.
type Config struct {
	// App is the name of the program. In upper case it prefixes the environment variables, as in
	// RPG_EDGE.
	App string
	// Service is the service to call.
	Service protoreflect.ServiceDescriptor
	// DefaultAddr is used if no other source gives an address. It defaults to the constant
	// DefaultAddr.
	DefaultAddr string
	// Nearby returns the address of a locally running edge, or "" if there is none. It takes
	// precedence over DefaultAddr. May be nil.
	Nearby func() (string, error)
	// LocalKey returns the development key if addr belongs to a locally running platform, and otherwise "". A command sends it
	// unless it has other credentials. May be nil.
	LocalKey func(addr string) string
	// OpenAPI is the service's OpenAPI document; its summaries become help
	// texts. May be nil.
	OpenAPI []byte
	// Examples maps RPC names to example arguments for the help text, e.g. {"CreatePlayer":
	// "username=brock01"}. May be nil.
	Examples map[string]string
	// Getenv reads the environment. Default os.Getenv.
	Getenv func(string) string
	// Use is the name of the command. Default "edge".
	Use string
	// Short is the one-line description of the command. It is ignored if Use is empty.
	Short string
	// Explain makes the commands print a request's execution plan instead of running it.
	Explain bool

	// batch is true if Service is the application's own service. It enables the list command, the
	// batch command (unless the service defines one), and the flags for reads and preconditions.
	batch bool
	// secure holds the TLS and credential flags. If it is nil, only the environment is used.
	secure *secure
}

func (c Config) withDefaults() Config {
	if c.DefaultAddr == "" {
		c.DefaultAddr = DefaultAddr
	}
	if c.Use == "" {
		c.Use, c.Short, c.batch = "edge", "Send requests to an edge", true
	}
	if c.Getenv == nil {
		c.Getenv = os.Getenv
	}
	return c
}

// env returns the name of the environment variable that holds the edge's address.
func (c Config) env() string {
	return strings.ToUpper(strings.ReplaceAll(c.App, "-", "_")) + "_EDGE"
}

// nearby returns the part of the --edge help that describes Config.Nearby.
func (c Config) nearby() string {
	if c.Nearby == nil {
		return ""
	}
	return "the edge of a \"run --embedded\" in this directory, else "
}

// options are the flags that all commands share.
type options struct {
	addr           string
	json           bool
	timeout        time.Duration
	idempotencyKey string
}

// add adds the connection and output flags to cmd as persistent flags.
func (o *options) add(cmd *cobra.Command, cfg Config) *secure {
	flags, s := cmd.PersistentFlags(), &secure{}
	flags.StringVar(&o.addr, "edge", "", fmt.Sprintf(
		"address of the edge, as host:port; separate several addresses with commas (default: $%s if set, else %s%s)",
		cfg.env(), cfg.nearby(), cfg.DefaultAddr))
	flags.BoolVar(&o.json, "json", false, "print the response or error as JSON")
	flags.DurationVar(&o.timeout, "timeout", txnstate.DefaultTimeout, "how long to wait for the response")
	s.add(flags, cfg)
	return s
}

// New returns a command with a subcommand for each unary RPC of cfg.Service. The command's name is cfg.Use,
// or "edge" by default.
func New(cfg Config) *cobra.Command {
	cfg = cfg.withDefaults()
	opts := &options{}
	root := &cobra.Command{
		Use:   cfg.Use,
		Short: cfg.Short,
		Long: fmt.Sprintf(`Send requests to an edge over gRPC.

Write the fields of a request as field=value:

  username=brock01       a field of the request or of a nested message
  currency.gold=5        a nested field, by path
  lhs=ID                 the ID field of a message
  tags=a tags=b          a list
  items='{"id":"i1"}'    a message in a list, as JSON

Exit codes: 0 success, %d usage error, %d rejected by the server, %d unavailable, %d other errors.`,
			ExitUsage, ExitRefused, ExitUnavailable, ExitOther),
		Args: cobra.ArbitraryArgs,
		RunE: Group,
	}
	cfg.secure = opts.add(root, cfg)
	root.PersistentFlags().StringVar(&opts.idempotencyKey, "idempotency-key", "",
		"key of your choice that makes retries safe: a request that is repeated with the same key takes effect only "+
			"once and gets the same response")
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		return usagef("%s; see %s --help", terminal.Escape(err.Error()), cmd.CommandPath())
	})
	comments := ReadComments(cfg.OpenAPI)
	methods := cfg.Service.Methods()
	for i := range methods.Len() {
		m := methods.Get(i)
		options, _ := proto.GetExtension(m.Options(), edgev1.E_Method).(*edgev1.MethodOptions)
		if !m.IsStreamingClient() && !m.IsStreamingServer() && !options.GetInternal() {
			summary, _ := comments.Method(m)
			addMethod(root, cfg, opts, m, summary)
		}
	}
	if cfg.batch {
		addList(root, cfg, opts)
		if child(root, "batch") == nil {
			root.AddCommand(newBatch(cfg, opts))
		}
	}
	return root
}

// Group is the RunE of a command that requires a subcommand. It shows the help or returns a usage
// error that lists the subcommands. The command's Args must be cobra.ArbitraryArgs.
func Group(cmd *cobra.Command, args []string) error {
	if len(args) == 0 && (!cmd.HasParent() || !cmd.Parent().HasParent()) {
		return cmd.Help()
	}
	var names []string
	for _, c := range cmd.Commands() {
		if c.IsAvailableCommand() && c.Name() != "help" && c.Name() != "completion" {
			names = append(names, c.Name())
		}
	}
	if len(args) == 0 {
		return usagef("%s needs a subcommand: %s", cmd.CommandPath(), strings.Join(names, ", "))
	}
	return usagef("unknown command %q for %q%s; available: %s",
		args[0], cmd.CommandPath(), suggest.Hint(args[0], names), strings.Join(names, ", "))
}

// words splits an RPC name into a verb and an object: CreatePlayer becomes "create", "player".
func words(name string) (verb, object string) {
	var parts []string
	runes := []rune(name)
	start := 0
	for i := 1; i < len(runes); i++ {
		// A word starts at a capital letter that follows or precedes a lowercase letter:
		// GetHTTPStatus becomes "get", "http-status".
		if unicode.IsUpper(runes[i]) && (!unicode.IsUpper(runes[i-1]) || i+1 < len(runes) && unicode.IsLower(runes[i+1])) {
			parts = append(parts, strings.ToLower(string(runes[start:i])))
			start = i
		}
	}
	parts = append(parts, strings.ToLower(string(runes[start:])))
	return parts[0], strings.Join(parts[1:], "-")
}

func addMethod(root *cobra.Command, cfg Config, opts *options, m protoreflect.MethodDescriptor, summary string) {
	verb, object := words(string(m.Name()))
	parent, name := root, verb
	if object != "" {
		if parent = child(root, verb); parent == nil {
			parent = &cobra.Command{Use: verb, Args: cobra.ArbitraryArgs, RunE: Group}
			root.AddCommand(parent)
		}
		name = object
		switch {
		case parent.Use != verb: // the verb is also a method, which keeps its own description
		case parent.Short == "":
			parent.Short = strings.ToUpper(verb[:1]) + verb[1:] + " " + object
		default:
			parent.Short += ", " + object
		}
	}
	if summary == "" {
		summary = fmt.Sprintf("Call %s and show the %s", m.Name(), m.Output().Name())
	}
	cmd := child(parent, name)
	if cmd == nil {
		cmd = &cobra.Command{}
		parent.AddCommand(cmd)
	}
	cmd.Use = name + " [field=value ...]"
	cmd.Short = brief(summary)
	cmd.Long = help(summary, m)
	if e := cfg.Examples[string(m.Name())]; e != "" {
		cmd.Example = fmt.Sprintf("  %s %s %s %s", cfg.App, cfg.Use, strings.TrimSpace(verb+" "+object), e)
	}
	wanted := &requestOptions{}
	if cfg.batch { // only the application's service supports these options
		wanted.add(cmd)
	}
	var watching bool
	if cfg.batch && httprule.IsReadOnly(m) {
		cmd.Flags().BoolVar(&watching, "watch", false, "keep running, and print the response again whenever it changes")
	}
	cmd.Args = cobra.ArbitraryArgs
	cmd.ValidArgsFunction = func(_ *cobra.Command, args []string, word string) ([]string, cobra.ShellCompDirective) {
		return complete(m.Input(), args, word)
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		request, err := newRequest(m, args)
		if err != nil {
			return &ExitError{Code: ExitUsage, Err: err}
		}
		target, err := address(cfg, opts)
		if err != nil {
			return err
		}
		path := fmt.Sprintf("/%s/%s", m.Parent().FullName(), m.Name())
		if watching {
			return watchQuery(cmd, target, path, request, opts, cfg)
		}
		ctx := cmd.Context()
		if ctx == nil {
			ctx = context.Background()
		}
		if cmd.Flags().Changed("idempotency-key") {
			if opts.idempotencyKey == "" { // probably an unset variable in a script, whose retries would not be safe
				return usagef("--idempotency-key is empty; give a key, or omit the flag")
			}
			ctx = client.WithIdempotencyKey(ctx, opts.idempotencyKey)
		}
		if ctx, err = wanted.into(ctx); err != nil {
			return err
		}
		if cfg.Explain {
			ctx = metadata.AppendToOutgoingContext(ctx, "rkcy-explain", "true")
		}
		header := metadata.MD{}
		answer := NewMessage(m.Output())
		err = call(ctx, target, path, request, answer, opts, cfg, grpc.Header(&header))
		if plan, ok := planOf(err); ok && opts.json {
			return show(cmd.OutOrStdout(),
				&structpb.Struct{Fields: map[string]*structpb.Value{"explanation": structpb.NewStringValue(plan)}}, opts)
		} else if ok {
			_, err := io.WriteString(cmd.OutOrStdout(), plan)
			return err
		}
		if err != nil {
			return err
		}
		if pending, err := wanted.report(cmd.OutOrStdout(), cmd.ErrOrStderr(), header, opts, cfg.App); pending || err != nil {
			return err
		}
		return show(cmd.OutOrStdout(), answer, opts)
	}
}

// show writes a response as text or, with --json, as JSON.
func show(out io.Writer, answer proto.Message, opts *options) error {
	write := WriteText
	if opts.json {
		write = writeJSON
	}
	if err := write(out, answer); err != nil {
		return &ExitError{Code: ExitOther, Err: err}
	}
	return nil
}

func child(parent *cobra.Command, name string) *cobra.Command {
	for _, c := range parent.Commands() {
		if c.Name() == name {
			return c
		}
	}
	return nil
}

// brief returns the first sentence of summary on one line, for use in command lists.
func brief(summary string) string {
	first, _, _ := strings.Cut(strings.Join(strings.Fields(summary), " "), ". ")
	return strings.TrimSuffix(first, ".")
}

// help returns summary followed by a list of the request's fields.
func help(summary string, m protoreflect.MethodDescriptor) string {
	fields := listFields(m.Input())
	if len(fields) == 0 {
		return summary
	}
	width := 0
	for _, f := range fields {
		width = max(width, len(f.name))
	}
	var b strings.Builder
	b.WriteString(summary + "\n\nFields:\n")
	for _, f := range fields {
		_, _ = terminal.Fprintf(&b, "  %-*s  %s\n", width, f.name, describe(f.field))
	}
	return strings.TrimSuffix(b.String(), "\n")
}

// complete suggests fields that are not set yet, and the values of bool and enum fields.
func complete(md protoreflect.MessageDescriptor, args []string, word string) ([]string, cobra.ShellCompDirective) {
	none := cobra.ShellCompDirectiveNoFileComp
	given := map[string]bool{}
	for _, a := range args {
		name, _, _ := strings.Cut(a, "=")
		if p, err := resolve(md, name); err == nil && !p.last().IsList() {
			given[p.String()] = true
		}
	}
	if name, _, ok := strings.Cut(word, "="); ok {
		p, err := resolve(md, name)
		if err != nil {
			return nil, none
		}
		var values []string
		switch p.last().Kind() {
		case protoreflect.BoolKind:
			values = []string{"true", "false"}
		case protoreflect.EnumKind:
			values = enumNames(p.last().Enum())
		default:
		}
		var out []string
		for _, v := range values {
			if strings.HasPrefix(name+"="+v, word) {
				out = append(out, name+"="+v)
			}
		}
		return out, none
	}
	var out []string
	for _, f := range listFields(md) {
		candidate := strings.TrimSuffix(f.name, "KEY")
		if !f.field.IsMap() {
			candidate += "="
		}
		if !given[f.full] && strings.HasPrefix(candidate, word) {
			out = append(out, candidate+"\t"+describe(f.field))
		}
	}
	return out, none | cobra.ShellCompDirectiveNoSpace | cobra.ShellCompDirectiveKeepOrder
}

// CodeOf returns the exit code for err: 0 for nil, the code of an ExitError in its chain, or else
// ExitOther.
func CodeOf(err error) int {
	if err == nil {
		return 0
	}
	if e, ok := errors.AsType[*ExitError](err); ok {
		return e.Code
	}
	return ExitOther
}
