package scaffold

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/mod/modfile"
	"golang.org/x/mod/module"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
)

const (
	// modulePath is the platform's module path.
	modulePath = "github.com/rocketcycle/rocketcycle"
	// goVersion is the minimum Go version that the platform requires.
	goVersion = "1.26.0"
	// toolchain is the oldest release of Go without the known vulnerabilities in test/cmd/vulndb. A test checks this.
	toolchain = "go1.26.10"
	// gatewayVersion and goGRPCVersion must match the generator versions pinned in tools/go.mod. A
	// test checks this.
	gatewayVersion = "v2.33.0"
	goGRPCVersion  = "v1.6.2"
)

// project is the data for the templates of a new project.
type project struct {
	// Name names both the program and its platform. Module is the Go module path.
	Name, Module string
	// ProtoPackage, GoPackage and Service are derived from Name.
	ProtoPackage, GoPackage, Service string
	// Version is the platform version that the project's go.mod requires. Replace, if set, is the
	// path of a local checkout of the platform that go.mod uses instead.
	Version, Replace string
	// Go, Toolchain, Gateway and GoGRPC are the versions of Go and of the code generators.
	Go, Toolchain, Gateway, GoGRPC string
	// Tables describes the imported tables. If there are none, the project has the sample instead, unless it is Empty.
	Tables []table
	Empty  bool
	// Accounts adds package accounts, and its forms.
	Accounts bool

	dir string
	// dsn is the address of the database with the imported tables, or "" if there are none.
	dsn string
	// imported holds the files that the importer has derived from the database.
	imported []compile.File
}

var validName = regexp.MustCompile(`^[a-z][a-z0-9]*(-[a-z0-9]+)*$`)

// reservedNames lists the names that a project cannot have, with or without hyphens.
var reservedNames = []string{
	"google", "imported", "rkcy", // packages that its code imports
	"internal", "main", "nodemodules", "vendor", // directories and packages that tools treat specially
	"dockerignore", "git", "gitattributes", "github", "gitignore", // its data directory is its name after a dot
}

// reservedModules lists the module paths that the go command takes for patterns or for its own modules.
var reservedModules = []string{"all", "cmd", "go", "std", "tool", "toolchain", "work"}

// maxName limits the length of a project name, which becomes part of topic names.
const maxName = 30

// newProject validates the user's arguments. It does not write any files.
func newProject(ctx context.Context, name, modulePath, dir, replace string) (*project, error) {
	var errs []error
	errorf := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	switch {
	case !utf8.ValidString(name) || !validName.MatchString(name):
		errorf("the name %q is not allowed; use lowercase letters, digits and single hyphens, "+
			"starting with a letter, e.g. ticket-shop", name)
	case len(name) > maxName:
		errorf("the name %q has %d characters; at most %d are allowed", name, len(name), maxName)
	case slices.Contains(reservedNames, strings.ReplaceAll(name, "-", "")):
		errorf("the name %q is reserved; choose another", name)
	}
	p := &project{
		Name: name, Module: modulePath, dir: dir, ProtoPackage: strings.ReplaceAll(name, "-", "_"),
		GoPackage: strings.ReplaceAll(name, "-", "") + "v1", Go: goVersion, Toolchain: toolchain,
		Gateway: gatewayVersion, GoGRPC: goGRPCVersion,
	}
	// The templates use this name in the .proto file and in Go. That works because a Go name is its own Go name.
	p.Service = codegen.GoName(p.ProtoPackage + "_service")
	if p.Module == "" {
		p.Module = name
	}
	if len(errs) == 0 {
		if err := module.CheckImportPath(p.Module); err != nil {
			errorf("--module: %w", err)
		} else if err := module.CheckImportPath(p.ProtoPackage); err != nil { // the name of a device on Windows, such as aux
			errorf("the name %q is not allowed: %w", name, err)
		} else if slices.Contains(reservedModules, p.Module) || strings.HasPrefix(p.Module, "cmd/") {
			errorf("--module: %q is reserved by Go; choose another path, e.g. --module example.com/%s", p.Module, name)
		} else if taken, err := standard(ctx, p.Module); err != nil {
			errs = append(errs, err)
		} else if taken {
			errorf("--module: %q is a standard library package; choose another path, e.g. --module example.com/%s", p.Module, name)
		}
	}
	if p.dir == "" {
		p.dir = name
	}
	if err := checkEmpty(p.dir); err != nil {
		errs = append(errs, err)
	}
	if err := p.findPlatform(replace); err != nil {
		errs = append(errs, err)
	}
	return p, errors.Join(errs...)
}

// standard reports whether path is the import path of a standard library package.
func standard(ctx context.Context, path string) (bool, error) {
	if first, _, _ := strings.Cut(path, "/"); strings.Contains(first, ".") {
		return false, nil
	}
	root, err := goCommand(ctx, ".", io.Discard, "env", "GOROOT")
	if err != nil {
		return false, err
	}
	entries, err := os.ReadDir(filepath.Join(strings.TrimSpace(root), "src", filepath.FromSlash(path)))
	if errors.Is(err, os.ErrNotExist) {
		return false, nil
	}
	return slices.ContainsFunc(entries, func(e os.DirEntry) bool { return strings.HasSuffix(e.Name(), ".go") }), err
}

// Replacement returns the checkout path, quoted for go.mod if necessary.
func (p *project) Replacement() string { return modfile.AutoQuote(p.Replace) }

// checkEmpty returns an error unless dir is an empty directory or does not exist.
func checkEmpty(dir string) error {
	entries, err := os.ReadDir(dir)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return nil
	case err != nil:
		if info, statErr := os.Stat(dir); statErr == nil && !info.IsDir() {
			return fmt.Errorf("%s exists and is not a directory; choose another with --dir", dir)
		}
		return fmt.Errorf("read the project directory: %w", err)
	case len(entries) > 0:
		return fmt.Errorf("directory %s is not empty (it contains %s); choose another with --dir", dir, entries[0].Name())
	}
	return nil
}

// findPlatform sets the version or checkout of the platform that the project depends on.
func (p *project) findPlatform(replace string) error {
	if replace != "" {
		at, err := filepath.Abs(replace)
		if err == nil {
			at, err = filepath.EvalSymlinks(at)
		}
		if err != nil {
			return fmt.Errorf("--replace: %s is not a checkout of %s: %w", replace, modulePath, err)
		}
		if !isCheckout(at) {
			return fmt.Errorf("--replace: %s is not a checkout of %s", replace, modulePath)
		}
		p.Version, p.Replace = "v0.0.0", at
		return nil
	}
	if info, ok := debug.ReadBuildInfo(); ok {
		p.Version = released(info)
	}
	if p.Version != "" {
		return nil
	}
	if dir := checkout(); dir != "" {
		return p.findPlatform(dir)
	}
	return errors.New("cannot find the checkout from which this rkcy was built; pass its path with --replace")
}

// released returns the platform version that a program was built with, or "" if that version cannot
// be downloaded. A build from a local checkout also has a version, derived from its commit, so
// released looks for a module checksum, which only downloaded modules have.
func released(info *debug.BuildInfo) string {
	for _, m := range append([]*debug.Module{&info.Main}, info.Deps...) {
		if m.Path == modulePath && m.Sum != "" && m.Replace == nil {
			return m.Version
		}
	}
	return ""
}

// checkout returns the checkout that this program was built from, or "" if it cannot be found.
func checkout() string {
	_, file, _, ok := runtime.Caller(0)
	if !ok {
		return ""
	}
	dir := filepath.Join(filepath.Dir(file), "..", "..", "..")
	if !isCheckout(dir) {
		return ""
	}
	return dir
}

// isCheckout reports whether dir contains the platform's source.
func isCheckout(dir string) bool {
	raw, err := os.ReadFile(filepath.Join(dir, "go.mod"))
	return err == nil && modfile.ModulePath(raw) == modulePath
}
