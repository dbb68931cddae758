package depstest

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// Code that hashes a key itself would look in the wrong partition as soon as a Concern has a partition key.
func TestKeysAreRoutedByPartitioners(t *testing.T) {
	files := 0
	for _, p := range list(t, root) {
		if !strings.HasPrefix(p.name(), "internal/") {
			continue
		}
		for _, name := range slices.Concat(p.GoFiles, p.CgoFiles) {
			text, err := os.ReadFile(filepath.Join(root, p.name(), name))
			if err != nil {
				t.Fatal(err)
			}
			files++
			if bytes.Contains(text, []byte("logrecord.PartitionFor")) {
				t.Errorf("%s/%s uses logrecord.PartitionFor; use the Concern's logrecord.Partitioner, or a topology.Router", p.name(), name)
			}
		}
	}
	if files == 0 {
		t.Error("found no files")
	}
}
