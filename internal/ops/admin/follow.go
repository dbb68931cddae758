package admin

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

const (
	// followInterval is the pause between two searches of FollowTransactions.
	followInterval = time.Second
	// followPage is the number of transactions that each of those searches returns at most.
	followPage = 1000
)

// FollowTransactions implements adminv1.PlatformServiceServer. It sends the response header after its first search.
//
// Transactions do not reach the history in the order in which they end, so there is no position from which to
// continue. Each round therefore searches for the newest ones, and sends those that the previous round did not find.
func (s *transactionAPI) FollowTransactions(in *adminv1.FollowTransactionsRequest, out grpc.ServerStreamingServer[adminv1.Activity]) error {
	if err := Check(in); err != nil {
		return err
	}
	ctx, left := out.Context(), in.GetCount()
	search := &adminv1.SearchTransactionsRequest{
		States: in.GetStates(), Concern: in.GetConcern(), Key: in.GetKey(), Error: in.GetError(),
		SinceMs: cmp.Or(in.GetSinceMs(), s.Now().UnixMilli()), PageSize: followPage,
	}
	var previous map[ending]bool
	for {
		page, err := s.SearchTransactions(ctx, search)
		if ctx.Err() != nil {
			return nil //nolint:nilerr // the caller has stopped following
		}
		if err != nil {
			return err
		}
		if previous == nil {
			_ = out.SendHeader(metadata.MD{})
		}
		var fresh []*adminv1.Activity
		fresh, previous = unseen(page, previous)
		for _, a := range fresh {
			if err := out.Send(a); err != nil {
				return err
			}
			left--
			if left == 0 {
				return nil
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(followInterval):
		}
	}
}

// ending identifies an entry of the history. A saga that gets stuck has several.
type ending struct {
	id     string
	timeMs int64
}

// unseen returns the entries of page that are not in previous, oldest first, and the set of all its entries.
func unseen(page *adminv1.SearchTransactionsResponse, previous map[ending]bool) (fresh []*adminv1.Activity, all map[ending]bool) {
	all = map[ending]bool{}
	for i, a := range slices.Backward(page.GetTransactions()) {
		e := ending{a.GetTxnId(), a.GetEndedMs()}
		all[e] = true
		if !previous[e] {
			// If even the oldest entry of the page is new, the next page may have new entries too.
			a.AfterGap = i == len(page.GetTransactions())-1 && page.GetNextPageToken() != ""
			fresh = append(fresh, a)
		}
	}
	return fresh, all
}
