package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"time"
)

// entry holds the fields of a database entry that the index needs.
type entry struct {
	ID       string    `json:"id"`
	Modified time.Time `json:"modified"`
	Affected []struct {
		Package struct {
			Name string `json:"name"`
		} `json:"package"`
	} `json:"affected"`
}

// module and vuln are the elements of index/modules.json.
type module struct {
	Path  string `json:"path"`
	Vulns []vuln `json:"vulns"`
}

type vuln struct {
	ID       string    `json:"id"`
	Modified time.Time `json:"modified"`
}

// layOut builds a vulnerability database in the given directory from the data/osv files in source,
// replacing the directory's contents. taken is recorded as the database's modification time. layOut
// returns the number of entries. The layout is:
//
//	index/db.json       the modification time
//	index/modules.json  the entries of each module
//	ID/GO-….json        an entry
func layOut(source fs.FS, taken time.Time, folder string) (int, error) {
	files, err := fs.Glob(source, "data/osv/*.json")
	if err != nil {
		return 0, err
	}
	if err := os.RemoveAll(folder); err != nil {
		return 0, err
	}
	for _, dir := range []string{"index", "ID"} {
		if err := os.MkdirAll(filepath.Join(folder, dir), 0o750); err != nil {
			return 0, err
		}
	}
	modules := map[string]*module{}
	for _, file := range files {
		raw, err := fs.ReadFile(source, file)
		if err != nil {
			return 0, err
		}
		var e entry
		if err := json.Unmarshal(raw, &e); err != nil {
			return 0, fmt.Errorf("%s: %w", file, err)
		}
		if e.ID+".json" != path.Base(file) || len(e.Affected) == 0 {
			return 0, fmt.Errorf("%s: the entry has ID %q and %d affected modules; "+
				"the ID must match the file name, and at least one module is required",
				file, e.ID, len(e.Affected))
		}
		if e.Modified.Before(time.Unix(0, 0)) {
			e.Modified = taken // the source records the time only in its git history
		}
		for _, a := range e.Affected {
			m := modules[a.Package.Name]
			if m == nil {
				m = &module{Path: a.Package.Name}
				modules[m.Path] = m
			}
			if v := (vuln{e.ID, e.Modified}); !slices.Contains(m.Vulns, v) {
				m.Vulns = append(m.Vulns, v)
			}
		}
		if err := os.WriteFile(filepath.Join(folder, "ID", path.Base(file)), raw, 0o600); err != nil {
			return 0, err
		}
	}
	index := make([]*module, 0, len(modules))
	for _, m := range modules {
		index = append(index, m)
	}
	slices.SortFunc(index, func(a, b *module) int { return cmp.Compare(a.Path, b.Path) })
	if err := write(filepath.Join(folder, "index", "modules.json"), index); err != nil {
		return 0, err
	}
	return len(files), write(filepath.Join(folder, "index", "db.json"), map[string]time.Time{"modified": taken})
}

func write(path string, value any) error {
	raw, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return os.WriteFile(path, raw, 0o600)
}
