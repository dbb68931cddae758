package scaffold

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
)

// genFlags holds the flags of rkcy gen.
type genFlags struct {
	protos, typeScript, export string
	verify                     bool
}

// genTree is the generated content of one directory.
type genTree struct {
	dir    string
	output compile.Output
	files  []compile.File
}

func newGen() *cobra.Command {
	var flags genFlags
	cmd := &cobra.Command{
		Use:   "gen",
		Short: "Generate the code of a project from its .proto files",
		Long: `Generate the code of a project from its .proto files. You do not need protoc.

The command generates Go types for all messages. For each Concern, it generates the handler
interface, transaction steps and table mapping. For each service, it generates gRPC code, an
OpenAPI description, and the edge methods of functions and CRUD rpcs. It writes the code next
to the .proto files, and removes generated code whose .proto file no longer exists.

With --typescript, it also generates TypeScript types for the .proto files and their imports,
and writes the TypeScript client next to them, in rkcy/client. Only this flag needs Node.js,
and the npm package @bufbuild/protoc-gen-es in the node_modules of the output directory or of
one of its parents.

With --export, it also writes the .proto files that a client needs: the project's, the
platform's, and their imports. Run buf or protoc on that directory to generate a client in
another language.

The command refuses a change that could alter the meaning of stored instances, or of pending
calls of commands and functions. Keep the number and the type of each field, and the number of
each enum value. If you remove one, reserve its number. If you remove a command, list it in the
option (rkcy.v1.commands).retired.

Run the command in the directory that contains go.mod.`,
		Example: "  go tool rkcy gen\n  go tool rkcy gen --typescript web/src/gen\n  go tool rkcy gen --export build/api",
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				return usage(fmt.Errorf("%s takes no argument, but got %q; see %s --help", cmd.CommandPath(), args[0], cmd.CommandPath()))
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := flags.check(); err != nil {
				return usage(err)
			}
			trees, err := flags.generate(cmd)
			switch {
			case err != nil:
				return refused(err)
			case flags.verify:
				return verifyTrees(cmd, trees)
			default:
				return writeTrees(cmd, trees)
			}
		},
	}
	cmd.Flags().StringVar(&flags.protos, "proto", "proto", "`DIR` that contains the .proto files")
	cmd.Flags().StringVar(&flags.typeScript, "typescript", "", "also write the TypeScript client and types to `DIR`")
	cmd.Flags().StringVar(&flags.export, "export", "", "also write the .proto files that clients need, with their imports, to `DIR`")
	cmd.Flags().BoolVar(&flags.verify, "verify", false,
		"only check the generated code, without writing any files, and fail if it is out of date")
	return cmd
}

func isProto(path string) bool { return filepath.Ext(path) == ".proto" }

// regenerate does the same as "rkcy gen" without flags.
func regenerate(cmd *cobra.Command) error {
	trees, err := genFlags{protos: "proto"}.generate(cmd)
	if err != nil {
		return err
	}
	return writeTrees(cmd, trees)
}

// check validates the flags and the working directory.
func (f genFlags) check() error {
	if _, err := os.Stat("go.mod"); err != nil {
		return errors.New("go.mod not found; run this command in the project's root directory")
	}
	protos, err := os.Stat(f.protos)
	if err != nil || !protos.IsDir() {
		return fmt.Errorf("--proto: directory %s not found", f.protos)
	}
	if f.export == "" {
		return nil
	}
	// An export into the sources would overwrite them, or be compiled with them in the next run.
	at, err := filepath.Abs(f.export)
	for ; err == nil && at != filepath.Dir(at); at = filepath.Dir(at) {
		if info, err := os.Stat(at); err == nil && os.SameFile(info, protos) {
			return fmt.Errorf("--export: %s is within %s, which holds the project's .proto files; choose a directory outside it",
				f.export, f.protos)
		}
	}
	return err
}

// generate runs all generators. It writes nothing, so a failure leaves no directory half updated.
func (f genFlags) generate(cmd *cobra.Command) ([]genTree, error) {
	files, err := generate(cmd.Context(), ".", f.protos, cmd.ErrOrStderr())
	if err != nil {
		return nil, err
	}
	trees := []genTree{{f.protos, compile.GoOutput, files}}
	if f.typeScript != "" {
		if files, err = codegen.TypeScript(cmd.Context(), f.protos, f.typeScript); err != nil {
			return nil, fmt.Errorf("--typescript: %w", err)
		}
		trees = append(trees, genTree{f.typeScript, codegen.TypeScriptOutput, files})
	}
	if f.export != "" {
		if files, err = codegen.Protos(cmd.Context(), f.protos); err != nil {
			return nil, err
		}
		trees = append(trees, genTree{f.export, codegen.ProtoOutput, files})
	}
	return trees, nil
}

func verifyTrees(cmd *cobra.Command, trees []genTree) error {
	var problems []string
	count := 0
	for _, tree := range trees {
		found, err := tree.output.Compare(tree.dir, tree.files)
		if err != nil {
			return err
		}
		for _, problem := range found {
			problems = append(problems, filepath.Join(tree.dir, problem))
		}
		count += len(tree.files)
	}
	if len(problems) > 0 {
		return refused(fmt.Errorf("generated code is out of date; run %s without --verify\n\t%s",
			cmd.CommandPath(), strings.Join(problems, "\n\t")))
	}
	_, err := fmt.Fprintf(cmd.OutOrStdout(), "%d generated files are up to date\n", count)
	return err
}

func writeTrees(cmd *cobra.Command, trees []genTree) error {
	for _, tree := range trees {
		removed, err := tree.output.Replace(tree.dir, tree.files)
		for _, name := range removed {
			if _, err := fmt.Fprintln(cmd.OutOrStdout(), "removed", filepath.Join(tree.dir, name)); err != nil {
				return err
			}
		}
		if err != nil {
			return err
		}
		if _, err := fmt.Fprintf(cmd.OutOrStdout(), "generated %d files in %s\n", len(tree.files), tree.dir); err != nil {
			return err
		}
	}
	return nil
}
