package codegen

import (
	"path/filepath"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
)

func TestImportExtensionFollowsTSConfig(t *testing.T) {
	const node = `{"compilerOptions": {"module": "NodeNext"}}`
	for config, want := range map[string]string{
		"":   "ts",
		node: "js",
		`{"files": [], "references": [{"path": "./tsconfig.app.json"}]}`:                         "none",
		`{"compilerOptions": {"module": "nodenext", "rewriteRelativeImportExtensions": true}}`:   "ts",
		"{\n// \"allowImportingTsExtensions\": true,\n/* \"module\": \"node16\" */\n}":           "none",
		`{"compilerOptions": {"paths": {"@/*": ["./*"]}, "module": "node20"}, "files": ["*/a"]}`: "js",
		`{"extends": "../base"}`:                                                 "js",
		`{"extends": ["missing", "@tsconfig/node20"]}`:                           "js",
		`{"extends": "./tsconfig.json"}`:                                         "none",
		`{"extends": "../base.json", "compilerOptions": {"module": "preserve"}}`: "none",
	} {
		dir := t.TempDir()
		files := []compile.File{{Name: "base.json", Content: node}, {Name: "node_modules/@tsconfig/node20/tsconfig.json", Content: node}}
		if config != "" {
			files = append(files, compile.File{Name: "app/tsconfig.json", Content: config})
		}
		if err := compile.Write(dir, files); err != nil {
			t.Fatal(err)
		}
		if got := importExtension(filepath.Join(dir, "app/src/gen")); got != want {
			t.Errorf("%s: the extension is %s, want %s", config, got, want)
		}
	}
}
