package storage

// Consistency specifies how fresh and how consistent the data of a query must be.
type Consistency int

const (
	// Eventual reads the database's current state, which may lag behind the log.
	Eventual Consistency = iota
	// Acknowledged includes every transaction that was acknowledged, to any client, before the
	// query began.
	Acknowledged
	// Snapshot is like Acknowledged, and also includes each transaction either completely or not at
	// all.
	Snapshot
)
