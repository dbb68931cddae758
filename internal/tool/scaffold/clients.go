package scaffold

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen"
)

// clientList names the directories to which "rkcy gen --typescript" has written, so that later runs keep them up to
// date. Searching for them would miss those that are outside the project, or that Git ignores.
const clientList = "typescript-clients.txt"

const clientListHeader = "# \"rkcy gen\" and \"rkcy dev\" write the TypeScript client to these directories. Commit this file.\n"

// listedClients returns the directories in clientList.
func listedClients() ([]string, error) {
	text, err := os.ReadFile(clientList)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	var dirs []string
	for line := range strings.Lines(string(text)) {
		if line = strings.TrimSpace(line); line != "" && line[0] != '#' {
			dirs = append(dirs, filepath.Clean(line))
		}
	}
	return dirs, err
}

// addClient adds a directory to clientList, unless it is there already or belongs to the project's own page.
func addClient(cmd *cobra.Command, dir string) error {
	if filepath.IsAbs(dir) { // the list must work in other clones
		project, err := os.Getwd()
		if err != nil {
			return err
		}
		if dir, err = filepath.Rel(project, dir); err != nil {
			return err
		}
	}
	dir = filepath.Clean(dir)
	dirs, err := listedClients()
	if err != nil {
		return err
	}
	ownPage := dir == filepath.Clean(pageTypes) && !modified(pageManifest).IsZero()
	if ownPage || slices.Contains(dirs, dir) {
		return nil
	}
	text := clientListHeader + strings.Join(append(dirs, dir), "\n") + "\n"
	if err := os.WriteFile(clientList, []byte(text), 0o644); err != nil { //nolint:gosec // it is a source file
		return err
	}
	_, err = fmt.Fprintf(cmd.OutOrStdout(), "added %s to %s\n", dir, clientList)
	return err
}

// generateClients returns the clients for the directories in clientList, other than except. It skips a front end whose
// tools are not installed, because the rest of the project must work without them.
func generateClients(cmd *cobra.Command, protos, except string) ([]genTree, error) {
	dirs, err := listedClients()
	if err != nil {
		return nil, err
	}
	var trees []genTree
	for _, dir := range dirs {
		if except != "" && dir == filepath.Clean(except) {
			continue
		}
		if _, err := codegen.FindTypeScriptPlugin(dir); err != nil {
			cmd.PrintErrf("skipped %s, which %s lists: %v\n", dir, clientList, err)
			continue
		}
		files, err := codegen.TypeScript(cmd.Context(), protos, dir)
		if err != nil {
			return nil, fmt.Errorf("%s, which %s lists: %w", dir, clientList, err)
		}
		trees = append(trees, genTree{dir, codegen.TypeScriptOutput, files})
	}
	return trees, nil
}
