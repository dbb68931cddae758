package codegen

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

// A tsconfig.json is JSON with comments and trailing commas. These patterns find the few settings that matter.
var (
	tsconfigComment  = regexp.MustCompile(`(?m)(^|\s)(//.*|/\*(?s:.*?)\*/)`)
	tsconfigAllowsTS = regexp.MustCompile(`"(allowImportingTsExtensions|rewriteRelativeImportExtensions)"\s*:\s*true`)
	tsconfigModule   = regexp.MustCompile(`"module"\s*:\s*"(\w+)"`)
	tsconfigExtends  = regexp.MustCompile(`"extends"\s*:\s*("[^"]*"|\[[^\]]*\])`)
	quoted           = regexp.MustCompile(`"([^"]*)"`)
	nodeModule       = regexp.MustCompile(`(?i)^node(next|\d+)$`)
)

// importExtension returns the extension with which the files in dir must import each other: "ts", "js" or "none". No
// choice works everywhere: Node.js needs the extension of the file that it runs, Next.js cannot resolve "js" to a .ts
// file, and TypeScript refuses "ts" by default.
func importExtension(dir string) string {
	path := findUpward(dir, "tsconfig.json")
	if path == "" { // nothing compiles the files, so they are run or bundled as they are
		return "ts"
	}
	settings := readTSConfig(path, map[string]bool{})
	module := tsconfigModule.FindStringSubmatch(settings)
	switch {
	case tsconfigAllowsTS.MatchString(settings):
		return "ts"
	case module != nil && nodeModule.MatchString(module[1]):
		return "js"
	default:
		return "none"
	}
}

// readTSConfig returns the text of a configuration without its comments, followed by that of the ones that it extends, so
// that the first match of a setting is the one in effect. It skips files that it cannot read; the compiler reports those.
func readTSConfig(path string, seen map[string]bool) string {
	raw, err := os.ReadFile(path) //nolint:gosec // a file of the developer's own project
	if err != nil || seen[path] {
		return ""
	}
	seen[path] = true
	text := tsconfigComment.ReplaceAllString(string(raw), "")
	extends := tsconfigExtends.FindStringSubmatch(text)
	if extends == nil {
		return text
	}
	var inherited string
	for _, match := range quoted.FindAllStringSubmatch(extends[1], -1) {
		base := filepath.Join(filepath.Dir(path), match[1])
		if !strings.HasPrefix(match[1], ".") {
			name := filepath.Join("node_modules", match[1])
			base = findUpward(filepath.Dir(path), name, name+".json")
		}
		if base == "" {
			continue
		}
		for _, suffix := range []string{"", ".json", "/tsconfig.json"} {
			inherited = readTSConfig(base+suffix, seen) + inherited // a later base overrides an earlier one
		}
	}
	return text + inherited
}

// findUpward returns the path of the first of the names that exists in dir or, like Node.js, in the nearest of its
// parents. It returns "" if there is none. dir must be absolute, and need not exist.
func findUpward(dir string, names ...string) string {
	for {
		for _, name := range names {
			if _, err := os.Stat(filepath.Join(dir, name)); err == nil { //nolint:gosec // in the developer's own project
				return filepath.Join(dir, name)
			}
		}
		if filepath.Dir(dir) == dir {
			return ""
		}
		dir = filepath.Dir(dir)
	}
}
