package scaffold

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen"
)

// The files of a project's web page.
const (
	pageDir      = "web"
	pageManifest = pageDir + "/package.json"
	pageSources  = pageDir + "/src/"
	pageTypes    = pageSources + "gen/"
	// pageInstalled is written after each installation of the npm packages.
	pageInstalled = pageDir + "/node_modules/.installed"
)

func newPage() *cobra.Command {
	return &cobra.Command{
		Use:   "page",
		Short: "Build the web page of a project",
		Long: `Build the web page in the directory web. The command installs the npm packages if necessary,
writes the TypeScript client and types to web/src/gen, and runs "npm run build". It then
checks the types with "npm run check", if package.json has that script.

Without Node.js, it prints a notice and succeeds, because nothing else needs the page.`,
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if _, err := os.Stat(pageManifest); err != nil {
				return usage(fmt.Errorf("%s not found; run this command in the root directory of a project with a page", pageManifest))
			}
			if err := buildPage(cmd); err != nil {
				return err
			}
			return checkPage(cmd.Context())
		},
	}
}

// isPageSource reports whether buildPage reads a file that it does not write.
func isPageSource(path string) bool {
	handWritten := strings.HasPrefix(path, pageSources) && !strings.HasPrefix(path, pageTypes)
	return handWritten || isProto(path) || path == pageManifest || path == pageDir+"/tsconfig.json"
}

// buildPage builds the page of the project in the working directory, if it has one.
func buildPage(cmd *cobra.Command) error {
	if modified(pageManifest).IsZero() {
		return nil
	}
	if !hasNode(cmd.Context()) {
		cmd.PrintErrln("skipped the page, which needs Node.js 20 or newer with npm; everything else works without it")
		return cmd.Context().Err()
	}
	installed := modified(pageInstalled)
	if modified(pageManifest).After(installed) || modified(filepath.Join(pageDir, "package-lock.json")).After(installed) {
		cmd.PrintErrln("installing the page's npm packages")
		if err := npm(cmd, "install", "--include=dev", "--no-audit", "--no-fund", "--loglevel=error"); err != nil {
			return err
		}
		if err := os.WriteFile(pageInstalled, nil, 0o600); err != nil {
			return err
		}
	}
	files, err := codegen.TypeScript(cmd.Context(), "proto", pageTypes)
	if err != nil {
		return err
	}
	if err := writeTrees(cmd, []genTree{{pageTypes, codegen.TypeScriptOutput, files}}); err != nil {
		return err
	}
	return npm(cmd, "run", "--silent", "build")
}

// checkPage checks the types of the page that buildPage has built. It is a step of its own because it takes seconds,
// and the program needs only the bundle.
func checkPage(ctx context.Context) error {
	if modified(pageManifest).IsZero() || !hasNode(ctx) {
		return ctx.Err()
	}
	run := exec.CommandContext(ctx, "npm", "run", "--silent", "--if-present", "check")
	run.Dir = pageDir
	// Interrupt the whole process group, or the compiler would outlive npm.
	run.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	run.Cancel = func() error { return syscall.Kill(-run.Process.Pid, syscall.SIGINT) }
	if out, err := run.CombinedOutput(); err != nil {
		return fmt.Errorf("the page has errors: npm run check: %w\n%s", err, bytes.TrimSpace(out))
	}
	return nil
}

// hasNode reports whether Node.js 20 or newer and npm are installed.
func hasNode(ctx context.Context) bool {
	if _, err := exec.LookPath("npm"); err != nil {
		return false
	}
	return exec.CommandContext(ctx, "node", "-e", "process.exit(parseInt(process.versions.node) < 20 ? 1 : 0)").Run() == nil
}

// modified returns the modification time of a file, or the zero time if it does not exist.
func modified(path string) time.Time {
	info, err := os.Stat(path)
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}

func npm(cmd *cobra.Command, args ...string) error {
	run := exec.CommandContext(cmd.Context(), "npm", args...)
	run.Dir = pageDir
	run.Stdout, run.Stderr = cmd.OutOrStdout(), cmd.ErrOrStderr()
	if err := run.Run(); err != nil {
		return fmt.Errorf("the page was not built: npm %s: %w", args[0], err)
	}
	return nil
}
