package pgclient

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
)

// EnvPrograms is the environment variable that names the preferred directory of the programs.
const EnvPrograms = "RKCY_POSTGRES_BIN"

// ProgramDirs returns the directories in which a program may be installed: its directory in PATH,
// followed by the installation directories of the Debian, RPM and Homebrew packages.
func ProgramDirs(program string) (dirs []string) {
	if path, err := exec.LookPath(program); err == nil {
		dirs = append(dirs, filepath.Dir(path))
		// The other programs of the installation are next to the target of a symbolic link.
		if target, err := filepath.EvalSymlinks(path); err == nil && target != path {
			dirs = []string{filepath.Dir(target), filepath.Dir(path)}
		}
	}
	for _, pattern := range []string{
		"/usr/lib/postgresql/*/bin", "/usr/pgsql-*/bin", "/opt/homebrew/opt/postgresql@*/bin",
		"/usr/local/opt/postgresql@*/bin", "/opt/homebrew/opt/libpq/bin", "/usr/local/opt/libpq/bin",
	} {
		found, _ := filepath.Glob(pattern) // the patterns are valid
		dirs = append(dirs, found...)
	}
	return dirs
}

// ProgramVersion returns the major version of the program at path.
func ProgramVersion(ctx context.Context, path string) (int, error) {
	out, err := exec.CommandContext(ctx, path, "--version").Output() //nolint:gosec // the operator has installed the program
	if err != nil {
		return 0, fmt.Errorf("%s --version: %w", path, err)
	}
	// The output has the form "postgres (PostgreSQL) 15.18 (Debian …)".
	_, rest, ok := strings.Cut(string(out), "(PostgreSQL) ")
	if !ok {
		return 0, fmt.Errorf("%q contains no version number", out)
	}
	return strconv.Atoi(strings.TrimSuffix(rest, strings.TrimLeft(rest, "0123456789")))
}

// FindProgram returns the path and major version of a client program whose major version is no lower than
// least. It prefers the directory in EnvPrograms. Otherwise it chooses the oldest suitable version,
// because the output of a newer pg_dump or pg_restore may not suit an older server.
func FindProgram(ctx context.Context, program string, least int) (path string, version int, err error) {
	if dir := os.Getenv(EnvPrograms); dir != "" {
		if v, err := ProgramVersion(ctx, filepath.Join(dir, program)); err == nil && v >= least {
			return filepath.Join(dir, program), v, nil
		}
	}
	problem := program + " is not installed"
	// Also search next to the postgres binary, because the embedded server uses that installation.
	for _, dir := range append(ProgramDirs(program), ProgramDirs("postgres")...) {
		candidate := filepath.Join(dir, program)
		switch v, err := ProgramVersion(ctx, candidate); {
		case err != nil:
		case v < least:
			problem = fmt.Sprintf("%s has version %d, which is too old", candidate, v)
		case v == least:
			return candidate, v, nil
		case path == "" || v < version:
			path, version = candidate, v
		}
	}
	if path == "" {
		return "", 0, fmt.Errorf("%s; install the client programs of PostgreSQL %d, and add their directory to PATH or name it in %s",
			problem, least, EnvPrograms)
	}
	return path, version, nil
}
