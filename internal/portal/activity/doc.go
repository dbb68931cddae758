// Package activity maintains a bounded in-memory index of a platform's log for the portal. It holds
// the most recent transactions, both running and finished, the locations of their records, and the
// throughput of each partition.
//
//	j, err := activity.NewJournal(activity.Config{Log: log, Router: router})
//	go j.Run(ctx)
//	var s activity.Service // an adminv1.ActivityServiceServer
//	s.Start(activity.ServiceConfig{Journal: j, Types: types, About: about})
//
// A Journal reads the log only while it receives requests and for a few minutes afterward, so an
// unused portal costs nothing. Its view is approximate and meant for display: it combines records
// from many partitions whose relative order is unknown.
//
// The package must not depend on the processor. It only reads the records that processors write.
package activity
