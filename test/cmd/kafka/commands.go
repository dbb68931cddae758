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
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/testkit/apachekafka"
)

const defaultDir = "build/kafka"

func start(logger *slog.Logger) *cobra.Command {
	cfg := apachekafka.Config{Logger: logger}
	var foreground bool
	var within time.Duration
	cmd := &cobra.Command{
		Use: "start", Short: "Start Kafka in the background if it is not already running, and print its address", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx, cancel := context.WithTimeout(cmd.Context(), within)
			defer cancel()
			if foreground {
				k, err := apachekafka.Start(ctx, cfg)
				if err != nil {
					return err
				}
				cmd.Println(k.Bootstrap())
				<-cmd.Context().Done()
				return k.Close()
			}
			k, fresh, err := apachekafka.StartDetached(ctx, cfg)
			if err != nil {
				return err
			}
			if !fresh {
				logger.Info("kafka is already running", "data_dir", cfg.DataDir)
			}
			cmd.Println(k.Bootstrap)
			return nil
		},
	}
	cmd.SetOut(os.Stdout)
	f := cmd.Flags()
	f.StringVar(&cfg.Addr, "addr", "127.0.0.1:9092", "listen address of the first broker; port 0 picks a free one")
	f.StringVar(&cfg.DataDir, "data-dir", defaultDir, "directory for data and log files")
	f.IntVar(&cfg.Brokers, "brokers", 1, "number of brokers")
	f.IntVar(&cfg.HeapMB, "heap", 512, "heap size of each broker in MiB")
	f.BoolVar(&foreground, "foreground", false, "run in the foreground until interrupted")
	f.DurationVar(&within, "within", 2*time.Minute, "maximum time to wait for the brokers to start")
	return cmd
}

func stop() *cobra.Command {
	var dir string
	cmd := &cobra.Command{
		Use: "stop", Short: "Stop Kafka if it is running", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			stopped, err := apachekafka.StopDetached(cmd.Context(), dir)
			if err == nil && !stopped {
				cmd.PrintErrln("kafka is not running in", dir)
			}
			return err
		},
	}
	cmd.Flags().StringVar(&dir, "data-dir", defaultDir, "directory for data and log files")
	return cmd
}

func status() *cobra.Command {
	var dir string
	cmd := &cobra.Command{
		Use: "status", Short: "Print the address of Kafka, or fail if it is not running", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			k, ok := apachekafka.FindDetached(dir)
			if !ok {
				return fmt.Errorf("kafka is not running in %s", dir)
			}
			cmd.Printf("%s (version %s, processes %v)\n", k.Bootstrap, k.Version, k.PIDs)
			return nil
		},
	}
	cmd.SetOut(os.Stdout)
	cmd.Flags().StringVar(&dir, "data-dir", defaultDir, "directory for data and log files")
	return cmd
}

func jars(logger *slog.Logger) *cobra.Command {
	cmd := &cobra.Command{
		Use: "jars", Short: "Download the jars of Kafka if necessary, and print their paths", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			paths, err := apachekafka.Jars(cmd.Context(), "", logger)
			for _, path := range paths {
				cmd.Println(path)
			}
			return err
		},
	}
	cmd.SetOut(os.Stdout)
	return cmd
}

func run(logger *slog.Logger) *cobra.Command {
	cfg := apachekafka.Config{Logger: logger}
	cmd := &cobra.Command{
		Use: "run -- COMMAND [ARGUMENTS]",
		Short: "Start a temporary Kafka cluster and run a command, passing the cluster's address in the environment variable " +
			apachekafka.EnvKafka,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			ctx, cancel := context.WithTimeout(cmd.Context(), 2*time.Minute)
			defer cancel()
			k, err := apachekafka.Start(ctx, cfg)
			if err != nil {
				return err
			}
			defer func() {
				if closeErr := k.Close(); closeErr != nil {
					logger.Warn("kafka did not stop cleanly", "error", closeErr)
				}
			}()
			return runBeside(cmd.Context(), k.Bootstrap(), args)
		},
	}
	cmd.Flags().IntVar(&cfg.Brokers, "brokers", 1, "number of brokers")
	cmd.Flags().IntVar(&cfg.HeapMB, "heap", 512, "heap size of each broker in MiB")
	return cmd
}

// runBeside runs a command with the broker address in its environment, and waits for it to exit. It
// forwards SIGTERM and SIGINT, except for Ctrl-C on a terminal, which the command already receives.
// If the command is still running 10 s after the first signal, runBeside kills it.
func runBeside(ctx context.Context, bootstrap string, args []string) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	signals := make(chan os.Signal, 4)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	defer signal.Stop(signals)

	c := exec.Command(args[0], args[1:]...) // the user's command; the loop below stops it
	c.Env = append(os.Environ(), apachekafka.EnvKafka+"="+bootstrap, topology.EnvNoFlush+"=1")
	c.Stdin, c.Stdout, c.Stderr = os.Stdin, os.Stdout, os.Stderr
	if err := c.Start(); err != nil {
		return err
	}
	ended := make(chan error, 1)
	go func() { ended <- c.Wait() }()
	var kill <-chan time.Time
	for {
		select {
		case err := <-ended:
			return err
		case s := <-signals:
			if kill == nil {
				kill = time.After(10 * time.Second)
			}
			if s == os.Interrupt && term.IsTerminal(int(os.Stdin.Fd())) {
				continue
			}
			if err := c.Process.Signal(s); err != nil && !errors.Is(err, os.ErrProcessDone) {
				return err
			}
		case <-kill:
			_ = c.Process.Kill()
		}
	}
}
