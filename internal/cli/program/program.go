// Package program has what the command lines of an application and of rkcy share: signals, the format of errors, and
// exit codes. rkcy builds without cgo, so this package must not depend on Kafka.
package program

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/protofile"
	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// trimEnvironment removes the carriage returns that a shell leaves in variables when it reads a file with CRLF, such as
// a .env file from Windows. In an address or a password, they would cause failures that nobody can see the reason for.
func trimEnvironment() {
	for _, entry := range os.Environ() {
		if entry, found := strings.CutSuffix(entry, "\r"); found {
			name, value, _ := strings.Cut(entry, "=")
			_ = os.Setenv(name, value) // the name is valid
		}
	}
}

// Execute runs a command line and returns its exit code. The first interrupt starts a graceful shutdown; the second
// exits immediately. If hint is not nil, it returns advice to print after an error, or "".
func Execute(root *cobra.Command, hint func(error) string) int {
	trimEnvironment()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	go func() {
		<-ctx.Done()
		stop() // restore default handling, so that a second signal exits
	}()
	err := root.ExecuteContext(ctx)
	if err != nil {
		_, _ = io.WriteString(os.Stderr, formatError(root.Name(), err, hint)+"\n")
	}
	return ExitCode(err)
}

// formatError formats an error with the program's name and, if applicable, a hint. JSON errors are
// left unchanged for scripts. Continuation lines are indented, so that text in an error cannot pose
// as a separate message.
func formatError(name string, err error, hint func(error) string) string {
	text := terminal.Lines(err.Error())
	if strings.HasPrefix(text, "{") {
		return text
	}
	if hint != nil {
		if advice := hint(err); advice != "" {
			text += "\n" + advice
		}
	}
	lines := strings.Split(name+": "+text, "\n")
	for i, l := range lines[1:] {
		if !strings.HasPrefix(l, "  ") {
			lines[i+1] = "  " + l
		}
	}
	return strings.Join(lines, "\n")
}

// NewRoot returns a root command whose errors are left to Execute.
func NewRoot(name, short, long string) *cobra.Command {
	root := &cobra.Command{
		Use: name, Short: short, Long: long,
		SilenceUsage: true, SilenceErrors: true,
		Args: cobra.ArbitraryArgs, RunE: edgecmd.Group,
	}
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		return &edgecmd.ExitError{Code: edgecmd.ExitUsage, Err: fmt.Errorf("%w; see %s --help", err, cmd.CommandPath())}
	})
	return root
}

// ExitCode returns the exit code of the program for an error.
func ExitCode(err error) int {
	if err == nil {
		return 0
	}
	if e, ok := errors.AsType[*edgecmd.ExitError](err); ok {
		return e.Code
	}
	if _, ok := errors.AsType[protofile.Faults](err); ok {
		return edgecmd.ExitUsage
	}
	switch pgclient.CodeOf(err) {
	case errcode.InvalidArgument:
		return edgecmd.ExitUsage
	case errcode.Unavailable, errcode.DeadlineExceeded, errcode.ResourceExhausted:
		return edgecmd.ExitUnavailable
	case errcode.Internal, errcode.DataLoss, errcode.Cancelled, rkcyv1.Code_CODE_UNSPECIFIED:
		return edgecmd.ExitOther
	default:
		return edgecmd.ExitRefused
	}
}

// Usagef returns an error with the exit code for an invalid command line.
func Usagef(format string, args ...any) error {
	return &edgecmd.ExitError{Code: edgecmd.ExitUsage, Err: fmt.Errorf(format, args...)}
}
