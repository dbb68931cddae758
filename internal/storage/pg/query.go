package pg

import (
	"context"

	"github.com/rocketcycle/rocketcycle/pkg/storage"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Tail returns the changes that a snapshot includes beyond the database's applied offsets, by
// Concern. The changes of each instance are in order.
type Tail func(ctx context.Context, offsets map[storage.Partition]storage.AppliedOffset) (map[string][]*rkcyv1.Change, error)

// ListRequest asks for a page of the instances of a Concern. Fields without a comment are
// documented in rkcy.edge.v1.ListRequest.
type ListRequest struct {
	Concern   string
	Filter    string
	OrderBy   string
	PageToken string
	PageSize  int
	// Slow allows a list that scans most of a large table. Otherwise such a list is rejected.
	Slow bool
}

// The default and the maximum for ListRequest.PageSize.
const (
	DefaultPageSize = 50
	MaxPageSize     = 1000
)

// Page is the response to a ListRequest.
type Page struct {
	Instances []PageItem
	// Next is the token for the next page, or "" if this is the last one.
	Next string
	// MissingIndex is set if the list scanned most of a large table. It is the statement that
	// creates the index that the list needs.
	MissingIndex string
}

// PageItem is an instance with its key.
type PageItem struct {
	Key string
	*rkcyv1.Instance
}
