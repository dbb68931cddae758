package admin

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/pkg/txn/sensitive"
)

// differences describes how the database row b differs from the committed state a; see diffTrees.
func differences(a, b any) (lines, changedMasks []string) {
	switch {
	case a == nil && b == nil:
		return []string{}, nil
	case b == nil:
		return []string{"the database has no row"}, nil
	case a == nil:
		return []string{"the database has a row, but the instance does not exist"}, nil
	}
	return diffTrees(a, b, func(path, a, b string) string { return fmt.Sprintf("%s: %s committed, %s in the database", path, a, b) })
}

// Changes describes the differences between two states of an instance, given as results of
// Types.Value.
func Changes(before, after any) []string {
	lines, _ := diffTrees(before, after, describeChange)
	return lines
}

func describeChange(path, before, after string) string {
	return fmt.Sprintf("%s: %s instead of %s", path, after, before)
}

// diffTrees calls describe for each path at which two results of Types.Value differ, and returns the results. It also
// returns the paths within the instance's value at which both have a mask, but of different values.
func diffTrees(a, b any, describe func(path, a, b string) string) (lines, changedMasks []string) {
	lines = []string{}
	var compare func(path string, a, b any)
	compare = func(path string, a, b any) {
		x, okX := a.(map[string]any)
		y, okY := b.(map[string]any)
		if !okX || !okY {
			// All masked values have the same JSON text, so they are compared separately.
			lost := lostMasks(a, b, path, "%s.%d")
			if s, t := canonical(a), canonical(b); s != t || len(lost) > 0 {
				lines = append(lines, describe(path, s, t))
			}
			for _, mask := range lost {
				if within, ok := strings.CutPrefix(mask.path, "value."); ok && mask.stillMasked {
					changedMasks = append(changedMasks, within)
				}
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
			compare(memberPath(path, n), x[n], y[n])
		}
	}
	compare("", a, b)
	return lines, changedMasks
}

func memberPath(path, name string) string {
	if path == "" {
		return name
	}
	return path + "." + name
}

// lostMask is a mask in one tree that another tree does not have in the same place.
type lostMask struct {
	path string
	// stillMasked is true if the other tree has the mask of another value there.
	stillMasked bool
}

// lostMasks returns the masks of tree, which is at path, that other lacks. indexFormat adds an index to a path.
func lostMasks(tree, other any, path, indexFormat string) (lost []lostMask) {
	switch tree := tree.(type) {
	case sensitive.Mask:
		if mask, isMask := other.(sensitive.Mask); !isMask || mask != tree { // masks are equal if their values are
			return []lostMask{{path: path, stillMasked: isMask}}
		}
	case map[string]any:
		members, _ := other.(map[string]any)
		for _, name := range slices.Sorted(maps.Keys(tree)) {
			lost = append(lost, lostMasks(tree[name], members[name], memberPath(path, name), indexFormat)...)
		}
	case []any:
		elements, _ := other.([]any)
		for i, element := range tree {
			var counterpart any
			if i < len(elements) {
				counterpart = elements[i]
			}
			lost = append(lost, lostMasks(element, counterpart, fmt.Sprintf(indexFormat, path, i), indexFormat)...)
		}
	}
	return lost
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
