package importer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"

	"golang.org/x/mod/modfile"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Config configures an import.
type Config struct {
	// DSN is the database connection string, as in pg.Config.
	DSN string
	// Dir is the project directory, which contains go.mod.
	Dir string
	// Protos is the root directory of the .proto files, relative to Dir.
	Protos string
	// Out is the .proto file to write, relative to Protos.
	Out string
	// Tables lists the tables to import, in SQL syntax. If it is empty, Run writes no file.
	Tables []string
	Choices
	// StorageRole is a database role used only by the storage workers. Guard still allows this role to write the
	// imported columns. If it is empty, the guard prevents mistakes but can be bypassed deliberately; see pg.Guards.
	StorageRole string
	// Verify makes Run check that every row survives a round trip through its mapping. See
	// pg.Target.Verify.
	Verify bool
}

// Refused wraps an error that the user must fix; retrying will not help.
type Refused struct{ error }

func refuse(format string, args ...any) error { return Refused{fmt.Errorf(format, args...)} }

// Run writes the .proto file and prints a report to stdout. It does not modify the database.
func (c Config) Run(ctx context.Context, stdout io.Writer) error {
	file := filepath.Join(c.Dir, c.Protos, c.Out)
	if len(c.Tables) > 0 {
		if err := c.write(ctx, file, stdout); err != nil {
			return err
		}
	}
	if c.Verify {
		return c.verify(ctx, file, stdout)
	}
	return nil
}

func (c Config) write(ctx context.Context, file string, stdout io.Writer) error {
	if _, err := os.Stat(file); !errors.Is(err, fs.ErrNotExist) {
		return refuse("%s exists; delete it, or choose another file, as in --out %s",
			file, path.Join(path.Dir(filepath.ToSlash(c.Out)), "more.proto"))
	}
	raw, err := os.ReadFile(filepath.Join(c.Dir, "go.mod"))
	if err != nil {
		return refuse("go.mod not found; run this command in the project's root directory")
	}
	tables, err := c.read(ctx, c.Tables)
	if err != nil {
		return err
	}
	messages := Decide(tables, c.Choices)
	proto, err := c.File(ctx, messages, modfile.ModulePath(raw))
	if err != nil {
		return err
	}
	if err := compile.Write(filepath.Join(c.Dir, c.Protos), []compile.File{proto}); err != nil {
		return err
	}
	_, err = io.WriteString(stdout, Report(messages)+fmt.Sprintf("\nWrote %s. Next: go tool rkcy gen\n", file))
	return err
}

// File returns the .proto file that declares messages in a Go module. It fails if any table was refused.
func (c Config) File(ctx context.Context, messages []Message, module string) (compile.File, error) {
	if reasons := refusals(messages); len(reasons) > 0 {
		return compile.File{}, refuse("nothing was written, because some tables cannot be imported as they are\n\t%s",
			strings.Join(reasons, "\n\t"))
	}
	protoDir := path.Dir(filepath.ToSlash(c.Out))
	parts := strings.Split(protoDir, "/")
	if protoDir == "." {
		parts = []string{strings.TrimSuffix(path.Base(c.Out), ".proto")}
	}
	for i, part := range parts {
		parts[i] = snake(part) // a directory may have a hyphen, but a package may not
	}
	goPackage := path.Join(module, filepath.ToSlash(c.Protos), protoDir) + ";" + strings.Join(parts, "")
	file := compile.File{Name: c.Out, Content: Proto(messages, strings.Join(parts, "."), goPackage)}
	if err := checkGenerates(ctx, file); err != nil {
		return compile.File{}, refuse("nothing was written, because the code generator would reject the file: %w", err)
	}
	return file, nil
}

func (c Config) verify(ctx context.Context, file string, stdout io.Writer) error {
	concerns, err := Load(ctx, filepath.Join(c.Dir, c.Protos), file)
	if err != nil {
		return Refused{err}
	}
	target, err := pg.Open(pg.Config{DSN: c.DSN, Mappings: mappingsOf(concerns)})
	if err != nil {
		return err
	}
	defer target.Close()
	mismatches := 0
	for _, c := range concerns {
		if c.Mapping.InsertOnly { // its existing rows are never read or written
			continue
		}
		found, err := target.Verify(ctx, c.Mapping.Concern, c.Fit)
		if err != nil {
			return err
		}
		mismatches += found.Failures
		if _, err := fmt.Fprintf(stdout, "%s: %d rows, %d would change\n", c.Mapping.Table, found.Rows, found.Failures); err != nil {
			return err
		}
		for _, f := range found.First {
			if _, err := fmt.Fprintf(stdout, "  %s\n", f); err != nil {
				return err
			}
		}
	}
	if mismatches > 0 {
		return refuse("%d rows would change when written back; fix the rows or the fields in %s, "+
			"and run this command again with --verify and without --table", mismatches, file)
	}
	return nil
}

// Guard makes the database reject writes by other programs to the imported columns. See
// pg.Guards.
func (c Config) Guard(ctx context.Context, stdout io.Writer) error {
	concerns, err := Load(ctx, filepath.Join(c.Dir, c.Protos), filepath.Join(c.Dir, c.Protos, c.Out))
	if err != nil {
		return Refused{err}
	}
	var tables []string
	for _, m := range concerns {
		if !m.Mapping.InsertOnly {
			tables = append(tables, m.Mapping.Table)
		}
	}
	if err := pg.Grant(ctx, c.DSN, pg.Guards(mappingsOf(concerns), c.StorageRole)); txn.CodeOf(err) == errcode.FailedPrecondition {
		return Refused{err}
	} else if err != nil {
		return err
	}
	_, err = fmt.Fprintf(stdout,
		"Other programs can no longer change these tables, except for omitted columns: %s\n",
		strings.Join(tables, ", "))
	return err
}
