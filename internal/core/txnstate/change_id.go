package txnstate

import (
	"fmt"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// ChangeID returns the unique ID of a change, which is the same in every delivery.
func ChangeID(c *rkcyv1.Change) string {
	id, err := IDFromBytes(c.GetTxnId())
	if err != nil {
		return ""
	}
	return fmt.Sprintf("%s-%d", id, c.GetVisit())
}
