// Command bench measures the platform against handwritten baselines, in a single run on one machine.
//
//	make bench                               all workloads; prints the tables of docs/performance.md
//	make bench BENCHFLAGS=-quick             a smoke test of them
//	make bench BENCHFLAGS='report FILE'      the tables and the chart of an earlier run
//	make gameday                             faults and a release under load, with an audit and a chart
//
// docs/performance.md explains what is measured and how.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/rocketcycle/rocketcycle/internal/base/heap"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := command(ctx, os.Args[1:])
	stop()
	switch {
	case errors.Is(err, flag.ErrHelp):
	case err != nil:
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func command(ctx context.Context, args []string) error {
	if len(args) > 0 {
		switch args[0] {
		case "gameday":
			return runGameDay(ctx, args[1:])
		case "report":
			return report(args[1:], os.Stdout)
		case "node":
			return runChild(ctx, args[1:], runNode)
		case "service":
			return runChild(ctx, args[1:], runService)
		case "broker":
			return runChild(ctx, args[1:], runBroker)
		case "proxy":
			return runChild(ctx, args[1:], runProxy)
		}
	}
	heap.Tune(0)
	o, err := parseOptions(args)
	if err != nil {
		return err
	}
	return run(ctx, o)
}

// runChild decodes a child's configuration and runs it. Children ignore an interrupt from the
// terminal, and exit when their parent stops them.
func runChild[C any](ctx context.Context, args []string, run func(context.Context, C) error) error {
	var cfg C
	if len(args) != 1 {
		return errors.New("a benchmark child takes one argument, its configuration as JSON")
	}
	if err := json.Unmarshal([]byte(args[0]), &cfg); err != nil {
		return err
	}
	return run(context.WithoutCancel(ctx), cfg)
}
