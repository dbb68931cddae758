package devloop

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// sources holds the size and modification time of each source file, by path.
type sources map[string][2]int64

// only returns the sources whose path matches.
func (s sources) only(match func(path string) bool) sources {
	s = maps.Clone(s)
	maps.DeleteFunc(s, func(path string, _ [2]int64) bool { return !match(path) })
	return s
}

func anyFile(string) bool { return true }

// editorFile matches the names of the backups, autosave files, locks and swap files of editors. A build may embed them,
// but they are no reason to restart the program.
var editorFile = regexp.MustCompile(`~$|^#.*#$|^\.#|^\..*\.sw.$`)

// add adds the matching files at or below root. It skips tests, hidden files, and the files of editors.
func (s sources) add(root string, match func(path string) bool) {
	_ = filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return nil //nolint:nilerr // a file may vanish during the walk
		}
		name := entry.Name()
		ignored := path != root && (name[0] == '.' || name == "node_modules" || path == "build")
		if ignored && entry.IsDir() {
			return filepath.SkipDir
		}
		if ignored || entry.IsDir() || strings.HasSuffix(name, "_test.go") || editorFile.MatchString(name) || !match(path) {
			return nil
		}
		if info, err := os.Stat(path); err == nil {
			s[path] = [2]int64{info.Size(), info.ModTime().UnixNano()}
		}
		return nil
	})
}

// buildInputs holds the patterns of the files that a build reads, by directory. Unlike a list of files, patterns
// also match the files that are added later.
type buildInputs map[string][]string

// listBuildInputs asks the go command for the inputs of the program in the working directory. It omits the standard
// library and downloaded modules, which never change.
func listBuildInputs(ctx context.Context) (buildInputs, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, "go", "list", "-e", "-deps",
		"-json=Dir,Module,EmbedPatterns,EmbedFiles,CFiles,CXXFiles,HFiles,SFiles", ".")
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("go list: %w: %s", err, bytes.TrimSpace(stderr.Bytes()))
	}
	inputs := buildInputs{}
	for packages := json.NewDecoder(bytes.NewReader(out)); packages.More(); {
		var p struct {
			Dir    string
			Module struct {
				Dir     string
				Main    bool
				Replace *struct{ Version string }
			}
			EmbedPatterns, EmbedFiles, CFiles, CXXFiles, HFiles, SFiles []string
		}
		if err := packages.Decode(&p); err != nil {
			return nil, fmt.Errorf("go list: %w", err)
		}
		replacedByDir := p.Module.Replace != nil && p.Module.Replace.Version == ""
		if !p.Module.Main && !replacedByDir {
			continue
		}
		inputs[p.Dir] = slices.Concat(inputs[p.Dir], []string{"*.go"},
			p.EmbedPatterns, p.EmbedFiles, p.CFiles, p.CXXFiles, p.HFiles, p.SFiles)
		if !slices.Contains(inputs[p.Module.Dir], "go.mod") {
			inputs[p.Module.Dir] = append(inputs[p.Module.Dir], "go.mod")
		}
	}
	return inputs, nil
}

// scan returns the files that match the patterns, and the Go and other matching files below the working directory. The
// latter include the packages that the go command has failed to find. Only paths outside that directory are absolute.
func (b buildInputs) scan(other func(path string) bool) sources {
	all := sources{}
	all.add(".", func(path string) bool {
		return slices.Contains([]string{".go", ".mod", ".sum", ".work"}, filepath.Ext(path)) || other(path)
	})
	project, _ := os.Getwd() // without it, the directories stay absolute
	for dir, patterns := range b {
		if relative, err := filepath.Rel(project, dir); err == nil && filepath.IsLocal(relative) {
			dir = relative
		}
		for _, pattern := range patterns {
			names, _ := fs.Glob(os.DirFS(dir), strings.TrimPrefix(pattern, "all:")) // the build reports a malformed pattern
			for _, name := range names {
				path := filepath.Join(dir, name)
				if _, known := all[path]; !known {
					all.add(path, anyFile)
				}
			}
		}
	}
	return all
}
