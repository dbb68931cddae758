package topology

import (
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// IndexLayout returns the published layout of an index. It is empty if source is nil or describes a unique field.
func IndexLayout(source *rkcyimpl.IndexSource) string {
	if source == nil || source.Unique() {
		return ""
	}
	sum := sha256.Sum256([]byte(source.Layout))
	return fmt.Sprintf("h%x", sum[:8]) // the letter keeps YAML from reading the hash as a number
}

// IndexRemedy returns the remedy for a program that lacks a published unique field, as the end of an error message. It
// is empty unless c is the index Concern of one.
func IndexRemedy(c *rkcyv1.ConcernConfig) string {
	if c.GetIndexOf() == "" || c.GetIndexLayout() != "" {
		return ""
	}
	return fmt.Sprintf(`; it holds the unique values of %s, so keep the "unique" option. `+
		`To allow duplicates, make Value return "" in the definition's Unique`, c.GetIndexOf())
}

// DeletedIndex returns the entry of a deleted index, or nil if no index of that name has been deleted.
func DeletedIndex(p *rkcyv1.PlatformConfig, name string) *rkcyv1.ConcernConfig {
	for _, c := range p.GetDeletedIndexes() {
		if c.GetName() == name {
			return c
		}
	}
	return nil
}

// CheckNotDeleted returns an error if one of the named Concerns is a deleted index.
func CheckNotDeleted(p *rkcyv1.PlatformConfig, names ...string) error {
	for _, name := range names {
		if DeletedIndex(p, name) != nil {
			return fmt.Errorf("the index %s has been deleted, so no release or platform file can have it; "+
				"to add it again, give it another stored_name", name)
		}
	}
	return nil
}

// WithDeleted returns the Concerns, followed by the deleted indexes. Use it to find all retired generations.
func WithDeleted(p *rkcyv1.PlatformConfig) []*rkcyv1.ConcernConfig {
	return slices.Concat(p.GetConcerns(), p.GetDeletedIndexes())
}
