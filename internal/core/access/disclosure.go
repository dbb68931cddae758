package access

import (
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// WithholdsMessage reports whether end users must not see the message of an error with the given code and details.
// Such an error is the server's fault, so its message is written for operators, and can name partitions, topics and
// other nodes.
func WithholdsMessage(code errcode.Code, details map[string]string) bool {
	// A function or a handler does no I/O, so its own UNAVAILABLE is a decision, such as "the market is closed".
	outage := code == errcode.Unavailable && details[errdetail.NoRetry] == ""
	return outage || code == errcode.Internal || code == errcode.DataLoss
}

// IsOutcomeDetail reports whether the error detail with the given key describes a transaction's outcome. An end user
// gets these details even if the message is withheld.
func IsOutcomeDetail(key string) bool {
	return key == errdetail.Outcome || key == errdetail.Saga || key == errdetail.Kept || key == errdetail.NoRetry
}
