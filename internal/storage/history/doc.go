// Package history defines the rows of the table rkcy_outcome, and searches them for ended transactions.
//
//	page, next, err := table.Search(ctx, history.Query{Instances: []history.Instance{{"character", key}}, Limit: 100})
//
// Storage workers write the rows, which [Rows] builds from the outcome records in the storage topics. See
// docs/design/outcomes.md.
//
// The package must not depend on Kafka, or on how results are presented.
package history
