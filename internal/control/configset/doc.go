// Package configset publishes and follows the instances of config Concerns. These are small sets
// that are replicated to every processor, where handlers can read them.
//
//	instances, err := configset.Parse(definition, data, "limits.yaml")
//	...
//	r, err := configset.PrepareReplace(ctx, log, names, definition, instances)
//	for _, change := range r.Changes {
//		fmt.Println(change)
//	}
//	version, err := r.Apply(ctx, "someone")
//
// Each record of the config topic holds all instances of one config Concern, so readers switch
// between sets atomically. Version numbers are consecutive across all Concerns. If several records
// have the same number, the first in the log wins, so of two concurrent replacements one succeeds
// and the other gets an error. The topic is not compacted, because compaction would keep the last
// of those records instead of the first.
//
//	file ─ Parse ─► instances ─ PrepareReplace ─► changes ─ Apply ─► ConfigVersion ─ Follow ─► State
//	         └─► protofile.Faults, listing every error
//
// The package must not depend on the code that uses the instances.
package configset
