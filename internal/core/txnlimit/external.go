package txnlimit

import "time"

// DefaultWithin is the default time for which an external call is retried.
const DefaultWithin = 10 * time.Minute

// DefaultBestEffortWithin replaces DefaultWithin for a command that is best effort.
const DefaultBestEffortWithin = 24 * time.Hour
