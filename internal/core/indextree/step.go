package indextree

import (
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Names of the commands that read a secondary index, and the owner of a unique value.
const (
	CommandScan   = "scan"
	CommandLookup = "lookup"
)

// Scan returns a step that reads the list for a value in the named index. The result reflects the earlier calls of the
// same transaction. Functions normally use a concern.Range instead.
func Scan(index, value string, scan *rkcyv1.IndexScan) txn.TypedStep[*rkcyv1.IndexKeys] {
	return txn.TypedStep[*rkcyv1.IndexKeys]{
		Step:      txn.Step{Concern: index, Key: RootKey(value), Command: CommandScan, Access: rkcyv1.Access_ACCESS_READ, Payload: scan},
		NewResult: func() *rkcyv1.IndexKeys { return &rkcyv1.IndexKeys{} },
	}
}
