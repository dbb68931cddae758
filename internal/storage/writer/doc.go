// Package writer applies the committed changes of a platform to a storageapi.Target, so that the target
// always contains whole transactions.
//
//	[cut topic] ───► frontier ─┐
//	                             ├─► cut ─► one database transaction {rows, position} ─► offset commit
//	[storage topics] ► collector ┘
//
// The writers of a target form a consumer group on the cut topic. That topic has one partition, so
// one writer is active and the others stand by. Each update advances the target's position by
// compare-and-set, so it takes effect once, and a stale writer is rejected. The applied offsets are
// then committed to the group, where processors use them as a lower bound of the target's progress.
//
// The active writer works in sessions. A session loads the target's position, checks it against the
// log, and ends when anything unexpected happens. A database that was restored from a backup is thus
// healed like any other that lags. If the log has lost records that the database contains, the writer
// marks the database as diverged, which stops the platform.
//
// A record that cannot be decoded, or an update that the target rejects as a whole, blocks the writer
// and is reported in Status. No change is ever skipped. If the cause is too many rejected rows, each retry
// extends the update to the latest cut, so that deleting or correcting the instances ends the stall.
//
// The primary's writer also runs flow control: while its database is overloaded, it tells the edges to space out new writes.
//
// A Replay runs sessions without a consumer group, to bring a restored database to a point in time
// while the platform is stopped.
//
// The package must not depend on a particular database, or on the processors.
package writer
