// Package defaults has the settings that several packages use where nobody sets them. A
// default of one package only stands there, and so do those of package txn that
// others use, which imports nothing from here.
package defaults

import "time"

// HTTPAddr and GRPCAddr are where an edge serves, and is looked for.
const (
	HTTPAddr = "127.0.0.1:11370"
	GRPCAddr = "127.0.0.1:11371"
)

// Of requests: how large one may be, and how many an edge works on at once. How long one may
// take is protocol.DefaultTimeout.
const (
	RequestBytes     = 1 << 20
	RequestsInFlight = 4096
)

// Of processors: their workers, the bytes of instances in memory, the records of a batch,
// and how long a read of the database may take.
const (
	Workers     = 1
	CacheBytes  = 256 << 20
	BatchMax    = 1000
	LoadTimeout = 2 * time.Second
)

// SessionTimeout is how long a member of a group may be silent before others take
// over its partitions, where nobody says so.
const SessionTimeout = 6 * time.Second
