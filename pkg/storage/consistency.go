package storage

// Consistency specifies how fresh the data of a query must be. At every level, a query sees each
// transaction either completely or not at all, unless the database has a rejected row.
type Consistency int

const (
	// Eventual reads the database's current state, which may lag behind the log.
	Eventual Consistency = iota
	// Acknowledged includes every transaction that was acknowledged, to any client, before the
	// query began.
	Acknowledged
	// Snapshot is like Acknowledged, but fails with errcode.Unavailable while the database has a
	// rejected row: a committed change that could not be written to its table, for example because it
	// violates a constraint. The tables may then contain only part of a transaction.
	Snapshot
)
