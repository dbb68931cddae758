package scaffold

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/mod/semver"

	"github.com/rocketcycle/rocketcycle/internal/cli/child"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen"
)

// The files of a project's web page.
const (
	pageDir      = "web"
	pageManifest = pageDir + "/package.json"
	pageTypes    = pageDir + "/src/gen/"
	// pageInstalled is written after each installation of the npm packages.
	pageInstalled = pageDir + "/node_modules/.installed"
)

func newPage() *cobra.Command {
	return &cobra.Command{
		Use:   "page",
		Short: "Build the web page of a project",
		Long: `Build the web page in the directory web. The command installs the npm packages if necessary,
writes the TypeScript client and types to web/src/gen, and runs "npm run build".

Without Node.js, it prints a notice and succeeds, because nothing else needs the page.`,
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if _, err := os.Stat(pageManifest); err != nil {
				return usage(fmt.Errorf("%s not found; run this command in the root directory of a project with a page", pageManifest))
			}
			if err := preparePage(cmd); err != nil || !hasNode(cmd.Context()) {
				return err
			}
			return npm(cmd, "run", "--silent", "build")
		},
	}
}

// isPageSource reports whether preparePage reads a file that it does not write.
func isPageSource(path string) bool {
	return isProto(path) || isPageManifest(path) || path == pageDir+"/tsconfig.json"
}

func isPageManifest(path string) bool { return path == pageManifest }

// preparePage installs the npm packages and generates the types, if the project in the working directory has a page.
func preparePage(cmd *cobra.Command) error {
	if modified(pageManifest).IsZero() {
		return nil
	}
	if !hasNode(cmd.Context()) {
		cmd.PrintErrln("skipped the page, which needs Node.js 20.19 or newer with npm; everything else works without it")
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
	return writeTrees(cmd, []genTree{{pageTypes, codegen.TypeScriptOutput, files}})
}

// pageServer runs the page's tools during "rkcy dev".
type pageServer struct {
	// port is Vite's. It stays the same when Vite is restarted, so that open pages find it again.
	port int
}

// helpers returns Vite and the type checker, and the flag that makes the program pass the page's requests on to Vite.
// They run without npm, which would not pass on a SIGKILL.
func (s *pageServer) helpers(ctx context.Context) (programs []child.Config, runFlags []string, _ error) {
	if modified(pageManifest).IsZero() || !hasNode(ctx) {
		return nil, nil, nil
	}
	const vite, tsc = "node_modules/.bin/vite", "node_modules/.bin/tsc"
	if modified(filepath.Join(pageDir, vite)).IsZero() {
		return nil, nil, errors.New("the page has no hot reloading, because Vite is not installed in " + pageDir)
	}
	if s.port == 0 {
		free, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
		if err != nil {
			return nil, nil, err
		}
		s.port = int(netip.MustParseAddrPort(free.Addr().String()).Port())
		_ = free.Close()
	}
	// Below the level "warn", Vite would print its own address, at which the page has no API.
	env := append(os.Environ(), fmt.Sprint("PORT=", s.port))
	programs = []child.Config{{Role: "vite", Dir: pageDir, Program: vite, Args: []string{"--logLevel=warn"}, Env: env}}
	if !modified(filepath.Join(pageDir, tsc)).IsZero() {
		watch := []string{"--watch", "--preserveWatchOutput"}
		programs = append(programs, child.Config{Role: "tsc", Dir: pageDir, Program: tsc, Args: watch})
	}
	return programs, []string{fmt.Sprint("--dev-page=127.0.0.1:", s.port)}, nil
}

// hasNode reports whether npm and a version of Node.js that Vite accepts are installed.
func hasNode(ctx context.Context) bool {
	if _, err := exec.LookPath("npm"); err != nil {
		return false
	}
	version, err := exec.CommandContext(ctx, "node", "--version").Output()
	return err == nil && semver.Compare(strings.TrimSpace(string(version)), "v20.19.0") >= 0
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
