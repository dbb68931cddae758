package importer

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"unicode"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
)

// reservedConcern is topology.ReservedConcern. That package needs cgo, and rkcy builds without it.
const reservedConcern = "platform"

// maxConcernName limits the length of a Concern name before any suffix is added.
const maxConcernName = 52

// messageNames returns a distinct message name for each table. A name gets the suffix Row if it is reserved, or if
// the generator would derive the same Go name from two tables. For example, NewOrder is the constructor for orders,
// so new_order becomes NewOrderRow.
func messageNames(tables []Table) []string {
	names, order := make([]string, len(tables)), make([]int, len(tables))
	for i, t := range tables {
		name := camel(singular(t.Name))
		if name == "" || name[0] <= '9' {
			name = "Table" + name
		}
		for len(codegen.ConcernName(name)) > maxConcernName {
			name = name[:len(name)-1]
		}
		names[i], order[i] = name, i
	}
	// Shorter names go first, so that a table keeps its name if the name of another one is derived from it.
	slices.SortStableFunc(order, func(a, b int) int { return len(names[a]) - len(names[b]) })
	messages, goNames := map[string]bool{}, map[string]bool{}
	for _, i := range order {
		for name := names[i]; ; name += "Row" {
			name = unused(name, messages, "")
			goName := codegen.GoName(name)
			needed := append(codegen.GoNames(goName), goName)
			if codegen.ConcernName(name) == reservedConcern ||
				slices.ContainsFunc(needed, func(n string) bool { return goNames[n] }) {
				continue
			}
			for _, n := range needed {
				goNames[n] = true
			}
			names[i] = name
			break
		}
	}
	return names
}

// checkGenerates returns the errors that the code generator reports for a .proto file.
func checkGenerates(ctx context.Context, file compile.File) error {
	return inTempDir(file, func(dir string) error {
		request, err := compile.Compile(ctx, []string{dir}, filepath.ToSlash(file.Name))
		if err == nil {
			_, err = compile.Function("", codegen.Generate)(ctx, request)
		}
		return err
	})
}

// snake converts a column name to a field name: createdAt becomes created_at.
func snake(name string) string {
	var out strings.Builder
	runes := []rune(name)
	for i, r := range runes {
		switch {
		case r < 128 && (unicode.IsLetter(r) || unicode.IsDigit(r)):
			afterWord := i > 0 && unicode.IsLower(runes[i-1])
			afterAcronym := i > 0 && unicode.IsUpper(runes[i-1]) && i+1 < len(runes) && unicode.IsLower(runes[i+1]) // as in HTTPServer
			if unicode.IsUpper(r) && (afterWord || afterAcronym) {
				out.WriteByte('_')
			}
			out.WriteRune(unicode.ToLower(r))
		default:
			out.WriteByte('_')
		}
	}
	text := out.String()
	if word := strings.TrimLeft(text, "_"); word == "" || word[0] <= '9' { // it has no letter to begin a name with
		text = "c_" + text
	}
	return text
}

// camel converts a name to CamelCase, for use as a message name.
func camel(name string) string {
	var out strings.Builder
	for _, word := range strings.Split(snake(name), "_") {
		if word != "" {
			out.WriteString(strings.ToUpper(word[:1]) + word[1:])
		}
	}
	return out.String()
}

// singular strips a regular English plural ending.
func singular(name string) string {
	lower := strings.ToLower(name)
	// The general rules below would misspell these words. Each keeps its first letter, and thus its case.
	for _, word := range []struct{ plural, singular string }{
		{"aliases", "alias"}, {"bonuses", "bonus"}, {"caches", "cache"}, {"cookies", "cookie"}, {"movies", "movie"},
		{"series", "series"}, {"shelves", "shelf"}, {"statuses", "status"},
	} {
		if strings.HasSuffix(lower, word.plural) {
			return name[:len(name)-len(word.plural)+1] + word.singular[1:]
		}
	}
	for _, ending := range []struct{ plural, singular string }{
		{"ies", "y"}, {"sses", "ss"}, {"ches", "ch"}, {"shes", "sh"}, {"xes", "x"}, {"ss", "ss"}, {"us", "us"}, {"is", "is"}, {"s", ""},
	} {
		if strings.HasSuffix(lower, ending.plural) && len(name) > len(ending.plural)+1 {
			return name[:len(name)-len(ending.plural)] + ending.singular
		}
	}
	return name
}

// unused returns name, with a numeric suffix if necessary to make it unique, and marks the result
// as taken. Names that differ only in case or underscores count as equal, because their protobuf
// JSON names could collide.
func unused(name string, taken map[string]bool, separator string) string {
	again := name
	for n := 2; taken[strings.ToLower(strings.ReplaceAll(again, "_", ""))]; n++ {
		again = fmt.Sprint(name, separator, n)
	}
	taken[strings.ToLower(strings.ReplaceAll(again, "_", ""))] = true
	return again
}
