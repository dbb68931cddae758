package node

import (
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/storage/history"
)

// history returns the retention time of the transaction history, or 0 if it is disabled.
func (c Config) history() time.Duration {
	return quantity.Duration(c.Platform.GetStorage().GetHistory())
}

// keySearch returns an Expander that resolves the key in a history search to the instances that it
// refers to.
func (a Application) keySearch(db Target) history.KeyExpander {
	return history.KeyExpander{Database: db, Concerns: a.AllConcerns()}
}
