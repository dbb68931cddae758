// Command kafka starts and stops Apache Kafka for development and tests.
//
//	make kafka
//	go run -C test ./cmd/kafka run -- go test -C .. ./internal/kafka
package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"
)

func main() {
	logger := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelInfo}))
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := root(logger).ExecuteContext(ctx)
	cancel()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		os.Exit(exitCode(exit))
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "kafka:", err)
		os.Exit(1)
	}
}

// exitCode returns the exit status that a shell would report.
func exitCode(exit *exec.ExitError) int {
	if status, ok := exit.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		return 128 + int(status.Signal())
	}
	return exit.ExitCode()
}

func root(logger *slog.Logger) *cobra.Command {
	cmd := &cobra.Command{
		Use: "kafka", Short: "Run Apache Kafka for development and tests", SilenceErrors: true, SilenceUsage: true,
	}
	cmd.AddCommand(start(logger), stop(), status(), run(logger), jars(logger))
	return cmd
}
