package pg

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/bufbuild/protocompile"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pglist"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// samples holds the fields of instances of sample.v1.Sample, by key. The fields of "a" have the values that the
// conditions name, those of "b" other ones, those of "c" zero values, and "d" has none. JSON cannot store those of "e".
var samples = map[string]string{
	"a": `"text": "a", "flag": true, "small": 1, "unsigned": 1, "big": 1, "huge": 1, "single": 0.1, "ratio": 0.1, "raw": "AA==",
"color": 1, "maybe_text": "a", "maybe_small": 1, "maybe_raw": "AA==", "left": "a", "time": "1970-01-01T00:00:01Z", "span": "1s",
"object": {"a": 1}, "anything": "a", "boxed_text": "a", "boxed_flag": true, "boxed_huge": 1, "boxed_ratio": 0.1, "boxed_raw": "AA==",
"texts": ["b", "a"], "flags": [true], "smalls": [1], "huges": [1], "singles": [0.1], "colors": [1], "raws": [""],
"times": ["1970-01-01T00:00:01Z"], "children": [{}], "labels": {"a": ""}`,
	"b": `"text": "ab", "small": -1, "unsigned": 10, "big": -1, "huge": "18446744073709551615", "single": "NaN", "ratio": "-Infinity",
"color": 7, "maybe_text": "B", "maybe_small": 10, "right": "a", "time": "2026-01-01T00:00:00Z", "boxed_text": "ab", "boxed_huge": 10,
"boxed_ratio": "NaN", "texts": ["ab"], "flags": [false], "smalls": [10], "huges": [10], "singles": ["NaN"], "colors": [0]`,
	"c": `"maybe_text": "", "maybe_small": 0, "maybe_raw": "", "left": "", "time": "1970-01-01T00:00:00Z", "span": "0s", "object": {},
"anything": null, "boxed_text": "", "boxed_flag": false, "boxed_huge": 0, "boxed_ratio": 0, "boxed_raw": ""`,
	"d": `"texts": []`,
	"e": `"boxed_text": "a\u0000", "texts": ["a", "\u0000"], "singles": [0.1, -0.0]`,
}

// clients/typescript/test/sample.test.ts checks that sample.txt has every condition and order that compiles.
func TestTypeScriptQueriesWorkInBothLists(t *testing.T) {
	dir := filepath.FromSlash("../../../clients/typescript/test")
	compiler := protocompile.Compiler{Resolver: protocompile.WithStandardImports(&protocompile.SourceResolver{ImportPaths: []string{dir}})}
	files, err := compiler.Compile(t.Context(), "sample.proto")
	if err != nil {
		t.Fatal(err)
	}
	k := storagetest.KindOf(files[0].Messages().Get(0))
	var changes []*rkcyv1.Change
	for key, fields := range samples {
		m, text := k.New(), fmt.Sprintf(`{"id": %[1]q, %[2]s, "child": {"id": %[1]q, %[2]s}}`, key, fields)
		if key == "a" {
			text = strings.TrimSuffix(text, "}}") + `, "child": {}}}`
		}
		if err := protojson.Unmarshal([]byte(text), m); err != nil {
			t.Fatal(err)
		}
		changes = append(changes, storagetest.Put(m, 1))
	}
	target := ready(t, []rkcyimpl.Mapping{k.Mapping("sample", "sample")})
	writeChanges(t, target, batch("sample", append(changes, storagetest.Put(k.Thing("f", nil), 1))...))
	list := func(filter, orderBy string) []string {
		in := pglist.Request{Concern: "sample", Filter: filter, OrderBy: orderBy, PageSize: 4}
		live, err := wantSameInMemory(t, target, in)
		if plain := keys(t, target, in); err != nil || !slices.Equal(live, plain) {
			t.Errorf("%s by %s: the list has %q, and the live list %q, %v", filter, orderBy, plain, live, err)
		}
		return live
	}
	// having returns the keys of the instances whose field can be less or greater than a value.
	having := func(name string) string {
		path, err := pgtype.PathOf(files[0].Messages().Get(0), name)
		if err != nil {
			t.Fatal(err)
		}
		switch {
		case path.Whole() && path.Field.HasPresence():
			return strings.Join(list(name+":*", ""), "")
		case path.Whole():
			return "abcdef"
		case !path.Field.HasPresence():
			name = name[:strings.LastIndex(name, ".")]
		}
		return strings.ReplaceAll(strings.Join(list(name+":*", ""), ""), "e", "")
	}
	for line := range strings.Lines(string(must[[]byte](t)(os.ReadFile(filepath.Join(dir, "sample.txt"))))) {
		conditions, orderBy, _ := strings.Cut(strings.TrimSpace(line), ";")
		for condition := range strings.SplitSeq(conditions, " AND ") {
			matching, others := list(condition, orderBy), list("NOT "+condition, "")
			divided := "abcdef"
			if name, rest, _ := strings.Cut(condition, " "); strings.HasPrefix(rest, "<") || strings.HasPrefix(rest, ">") {
				divided = having(name)
			}
			if all := slices.Sorted(slices.Values(slices.Concat(matching, others))); strings.Join(all, "") != divided {
				t.Errorf("%s selects %q, and its negation %q", condition, matching, others)
			}
			excludesValue := strings.Contains(condition, " != ") || strings.Contains(condition, " < ") || strings.Contains(condition, " > ")
			if want := !excludesValue && !strings.Contains(condition, "right"); slices.Contains(matching, "a") != want {
				t.Errorf("%s selects %q", condition, matching)
			}
		}
	}
}
