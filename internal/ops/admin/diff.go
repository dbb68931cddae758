package admin

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/pkg/txn/sensitive"
)

// differences describes how the database row b differs from the committed state a.
func differences(a, b any) []string {
	switch {
	case a == nil && b == nil:
		return []string{}
	case b == nil:
		return []string{"the database has no row"}
	case a == nil:
		return []string{"the database has a row, but the instance does not exist"}
	}
	return diffTrees(a, b, func(path, a, b string) string { return fmt.Sprintf("%s: %s committed, %s in the database", path, a, b) })
}

// Changes describes the differences between two states of an instance, given as results of
// Types.Value.
func Changes(before, after any) []string {
	return diffTrees(before, after, func(path, a, b string) string { return fmt.Sprintf("%s: %s instead of %s", path, b, a) })
}

// diffTrees calls describe for each path at which two JSON trees differ, and returns the results.
func diffTrees(a, b any, describe func(path, a, b string) string) []string {
	out := []string{}
	var compare func(path string, a, b any)
	compare = func(path string, a, b any) {
		x, okX := a.(map[string]any)
		y, okY := b.(map[string]any)
		if !okX || !okY {
			// All masked values have the same JSON text, so they are compared separately.
			if s, t := canonical(a), canonical(b); s != t || len(differingMasks(a, b, "")) > 0 {
				out = append(out, describe(path, s, t))
			}
			return
		}
		names := map[string]bool{}
		for n := range x {
			names[n] = true
		}
		for n := range y {
			names[n] = true
		}
		for _, n := range slices.Sorted(maps.Keys(names)) {
			at := n
			if path != "" {
				at = path + "." + n
			}
			compare(at, x[n], y[n])
		}
	}
	compare("", a, b)
	return out
}

// changedMasks returns the paths at which two results of Types.Value both have a mask, but of different values.
func changedMasks(before, after any) []string {
	a, _ := before.(map[string]any)
	b, _ := after.(map[string]any)
	return differingMasks(a["value"], b["value"], "")
}

func differingMasks(a, b any, path string) (paths []string) {
	switch a := a.(type) {
	case sensitive.Mask:
		if other, isMask := b.(sensitive.Mask); isMask && a != other {
			return []string{strings.TrimPrefix(path, ".")}
		}
	case map[string]any:
		members, _ := b.(map[string]any)
		for _, name := range slices.Sorted(maps.Keys(a)) {
			paths = append(paths, differingMasks(a[name], members[name], path+"."+name)...)
		}
	case []any:
		elements, _ := b.([]any)
		for i := range min(len(a), len(elements)) {
			paths = append(paths, differingMasks(a[i], elements[i], fmt.Sprint(path, ".", i))...)
		}
	}
	return paths
}

func canonical(v any) string {
	if v == nil {
		return "nothing"
	}
	raw, err := json.Marshal(v)
	if err != nil {
		return err.Error()
	}
	return string(raw)
}
