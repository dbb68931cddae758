package pglist

import (
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Request asks for a page of the instances of a Concern. Fields without a comment are
// documented in rkcy.edge.v1.Request.
type Request struct {
	Concern   string
	Filter    string
	OrderBy   string
	PageToken string
	PageSize  int
	// Slow allows a list that scans most of a large table. Otherwise such a list is rejected.
	Slow bool
	// Caller is the client that lists. If it is an end user, the page holds only the instances and fields
	// that Rules lets it see.
	Caller txn.Caller
	Rules  *access.Rules
	// Masked is true if the client gets sensitive fields masked, so that it must not filter or sort by them.
	Masked bool
	// After and Last, if not empty, select the keys above After and up to Last. They need an empty OrderBy.
	After, Last string
	// Complete makes the list fail while the database has any rejected row, even one that cannot affect it.
	Complete bool
	// NewestFirst replaces the default order; see Page.ByTime. Count asks for Page.Size.
	NewestFirst, Count bool

	// size is set by List if either of them is.
	size Size
}

// The default and the maximum for Request.PageSize.
const (
	DefaultPageSize = 50
	MaxPageSize     = 1000
)

// Page is the response to a Request.
type Page struct {
	Instances []PageItem
	// Next is the token for the next page, or "" if this is the last one.
	Next string
	Size Size
	// ByTime is set if NewestFirst has sorted by the time of the last change. That column has no index, which would slow
	// down every write, so a large table is sorted by descending key instead. Generated keys grow with time.
	ByTime bool
}

// Size is the number of rows in a table.
type Size struct {
	Rows      int64
	Estimated bool
}

// PageItem is an instance with its key.
type PageItem struct {
	Key string
	*rkcyv1.Instance
	// sort holds the row's values in the sort order, for a page token.
	sort []any
}
