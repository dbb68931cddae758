package topology

import (
	"crypto/sha256"
	"fmt"

	"github.com/rocketcycle/rocketcycle/pkg/storage"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// IndexLayout returns the published layout of an index. It is empty if source is nil or describes a unique field.
func IndexLayout(source *storage.IndexSource) string {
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
