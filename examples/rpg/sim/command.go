package sim

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/cli"
)

// envEdge is the environment variable that holds the edge address. "rpg edge" also reads it.
const envEdge = "RPG_EDGE"

type flags struct {
	Config
	postgres  []string
	readyFile string
	json      bool
}

// NewCommand returns the "sim" command, given the application's Concerns.
func NewCommand(concerns []platform.Concern) *cobra.Command {
	var f flags
	cmd := &cobra.Command{
		Use:   "sim",
		Short: "Put load on an edge and check that no update was lost or duplicated",
		Long: `Put load on an edge and check that no update was lost or duplicated.

The command creates players and characters, sends requests from several concurrent
clients, and computes the balances that should result. If a request's outcome is
unknown, the final balances show whether it took effect. The command then compares
the expected state with the state that the processors return and with the rows in
each database given by --postgres, and prints every difference.

--mix selects one of these request mixes. The columns are the percentages of
requests that read a character, add funds to one, and trade between two:

  heavy-read   90   5   5
  balanced     34  33  33
  fund              100
  trade                 100

Some trades deliberately exceed a balance and must be rejected.

The exit code is 0 if no difference was found, 1 if one was found, 2 if the command
line is invalid, and 4 if the edge or a database cannot be reached.`,
		Example: `  rpg sim --mix trade --runners 64 --count 10000
  rpg sim --ready-file ready.json
  rpg sim --edge 127.0.0.1:11371 --postgres "$DSN" --seed 7`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				return usagef("%s takes no argument, but got %q; see %s --help", cmd.CommandPath(), args[0], cmd.CommandPath())
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			f.Concerns = concerns
			return f.run(cmd)
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&f.Mix, "mix", "balanced", "name of the preset mix of read, fund and trade requests; one of "+
		strings.Join(Mixes(), ", "))
	flags.IntVar(&f.Runners, "runners", 8, "number of concurrent clients")
	flags.IntVar(&f.Count, "count", 1000, "total number of requests")
	flags.IntVar(&f.Characters, "characters", 100, "number of characters to create")
	flags.Uint64Var(&f.Seed, "seed", 0, "random seed for the requests (default: different for each run)")
	flags.StringVar(&f.Edge, "edge", "", "gRPC address of the edge, as host:port (default: $"+envEdge+
		" if set, else the edge of a \"run --embedded\" in this directory, else "+cli.DefaultGRPCAddr+")")
	flags.StringArrayVar(&f.postgres, "postgres", nil, "database whose rows are compared with the expected state, "+
		"as postgres://user:password@host:port/name; may be repeated (default: $"+cli.EnvPostgresDSN+")")
	flags.StringVar(&f.readyFile, "ready-file", "", "read the edge and database addresses from a file written by \"run --ready-file\"")
	flags.DurationVar(&f.Timeout, "timeout", 10*time.Second, "timeout for each request")
	flags.DurationVar(&f.Wait, "wait", 30*time.Second,
		"how long to wait for the edge and the databases to become available, and for the databases to receive all changes")
	flags.BoolVar(&f.json, "json", false, "print the result as JSON")
	_ = cmd.RegisterFlagCompletionFunc("mix", cobra.FixedCompletions(Mixes(), cobra.ShellCompDirectiveNoFileComp))
	return cmd
}

func usagef(format string, args ...any) error {
	return &platform.ExitError{Code: platform.ExitUsage, Err: fmt.Errorf(format, args...)}
}

// servers resolves the edge and database addresses. In order of precedence, they come from flags,
// the ready file, environment variables, or an embedded run in the current directory.
func (f *flags) servers() error {
	var at cli.Addresses
	local, _ := cli.LocalRun("rpg")
	if f.readyFile+f.Edge+os.Getenv(envEdge) == "" {
		at = local
	}
	if f.readyFile != "" {
		raw, err := os.ReadFile(f.readyFile)
		if err != nil {
			return usagef("--ready-file: %w", err)
		}
		if err := json.Unmarshal(raw, &at); err != nil {
			return usagef("--ready-file %s: %w", f.readyFile, err)
		}
	}
	first := func(values ...string) string {
		for _, v := range values {
			if v != "" {
				return v
			}
		}
		return ""
	}
	f.Edge = first(f.Edge, at.GRPC, os.Getenv(envEdge), cli.DefaultGRPCAddr)
	f.APIKey = first(at.KeyFor(f.Edge), local.KeyFor(f.Edge))
	if len(f.postgres) == 0 {
		if dsn := first(at.Postgres, os.Getenv(cli.EnvPostgresDSN)); dsn != "" {
			f.postgres = []string{dsn}
		}
	}
	f.Databases = nil
	for i, dsn := range f.postgres {
		name := "primary"
		if i > 0 {
			name = fmt.Sprintf("number %d", i+1)
		}
		f.Databases = append(f.Databases, Database{Name: name, DSN: dsn})
	}
	return nil
}

func (f *flags) run(cmd *cobra.Command) error {
	if err := f.servers(); err != nil {
		return err
	}
	if !cmd.Flags().Changed("seed") {
		f.Seed = uint64(time.Now().UnixNano())
	}
	if err := f.Validate(); err != nil {
		return usagef("%w; see %s --help", err, cmd.CommandPath())
	}
	errOut := cmd.ErrOrStderr()
	if _, err := fmt.Fprintf(errOut, "seed %d\n", f.Seed); err != nil {
		return err
	}
	f.Progress = progress(errOut, f.Count)
	r, err := Run(cmd.Context(), f.Config)
	if r != nil {
		if writeErr := f.write(cmd.OutOrStdout(), r); writeErr != nil && err == nil {
			err = writeErr
		}
	}
	if err == nil && len(r.Differences) > 0 {
		err = &platform.ExitError{Code: platform.ExitOther, Err: fmt.Errorf("%d differences; the seed is %d", len(r.Differences), f.Seed)}
	}
	return err
}

func (f *flags) write(w io.Writer, r *Result) error {
	if f.json {
		return r.WriteJSON(w)
	}
	return r.Write(w)
}

// progress returns a callback that prints a line for every 10% of the requests completed.
func progress(w io.Writer, total int) (tell func(done int)) {
	var mu sync.Mutex
	shown, start := 0, time.Time{}
	return func(done int) {
		mu.Lock()
		defer mu.Unlock()
		if start.IsZero() {
			start = time.Now()
		}
		if tenth := done * 10 / total; tenth > shown {
			shown = tenth
			_, _ = fmt.Fprintf(w, "%d of %d requests after %.1f s\n", done, total, time.Since(start).Seconds())
		}
	}
}
