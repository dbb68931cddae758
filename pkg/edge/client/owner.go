package client

import (
	"context"
	"time"

	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// maxHops limits the redirects that a read follows before it falls back to the edge.
const maxHops = 3

// These keys appear in the error details of a redirect, with which a node responds to a read of an instance that
// it does not own. notOwner marks the error as a redirect, and ownerGRPC holds the owner's gRPC address.
const (
	ownerGRPC = "owner_grpc"
	notOwner  = "not_owner"
)

// readAtOwners reads instances directly from their owners, following up to maxHops redirects. It
// reads any remaining keys through the current edge.
func (c *Client) readAtOwners(ctx context.Context, in *edgev1.ReadRequest) ([]*edgev1.ReadResult, error) {
	answers := make([]*edgev1.ReadResult, len(in.GetKeys()))
	all := make([]int, len(answers))
	for i := range all {
		all[i] = i
	}
	var left []int
	_, first, err := c.current()
	if err != nil {
		return nil, err
	}
	groups := map[string][]int{first: all}
	for hop := 0; len(groups) > 0; hop++ {
		next := map[string][]int{}
		for addr, list := range groups {
			out, err := c.readAt(ctx, addr, part(in, list, true))
			if err != nil || len(out) != len(list) {
				left = append(left, list...)
				continue
			}
			for n, a := range out {
				i := list[n]
				switch owner, elsewhere := ownerIn(a); {
				case !elsewhere:
					answers[i] = a
				case owner == "" || owner == addr || hop == maxHops:
					left = append(left, i)
				default:
					next[owner] = append(next[owner], i)
				}
			}
		}
		groups = next
	}
	if len(left) == 0 {
		return answers, nil
	}
	out, err := edgev1.NewReadServiceClient(c).Read(ctx, part(in, left, false))
	if err != nil {
		return nil, err
	}
	for n, a := range out.GetResults() {
		answers[left[n]] = a
	}
	return answers, nil
}

// part returns a copy of the request that contains only the keys at the listed indexes.
func part(in *edgev1.ReadRequest, list []int, redirect bool) *edgev1.ReadRequest {
	out := &edgev1.ReadRequest{Concern: in.GetConcern(), Redirect: redirect}
	for _, i := range list {
		out.Keys = append(out.Keys, in.GetKeys()[i])
	}
	return out
}

// ownerIn reports whether a response is a redirect. addr is the owner's address, or empty if it is
// unknown.
func ownerIn(a *edgev1.ReadResult) (addr string, elsewhere bool) {
	details := a.GetError().GetDetails()
	if details[notOwner] != "true" {
		return "", false
	}
	return details[ownerGRPC], true
}

// ownerTimeout is the timeout for a direct read, after which the client falls back to the edge.
const ownerTimeout = 2 * time.Second

// readAt sends a read to one node, without retries.
func (c *Client) readAt(ctx context.Context, addr string, in *edgev1.ReadRequest) ([]*edgev1.ReadResult, error) {
	if err := c.enter(); err != nil {
		return nil, err
	}
	defer c.calls.Done()
	ctx, leave := c.untilClosed(ctx)
	defer leave()
	ctx, cancel := context.WithTimeout(ctx, ownerTimeout)
	defer cancel()
	conn, err := c.connection(addr)
	if err != nil {
		return nil, err
	}
	credentials, err := c.cfg.credentials()
	if err != nil {
		return nil, err
	}
	out, err := edgev1.NewReadServiceClient(conn).Read(credentials.addTo(ctx), in)
	return out.GetResults(), err
}
