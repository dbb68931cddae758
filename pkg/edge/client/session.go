package client

import (
	"context"
	"slices"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"

	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// sessionLength is how many transactions a read can name. Of a reader that names so many
// the platform takes it that there were more, so none is lost.
const sessionLength = 64

// session has the transactions that the client was told of last.
type session struct {
	mu  sync.Mutex
	ids []string
}

// told adds the transactions that came with an answer, also one that says that a later
// one of the request failed.
func (s *session) told(values ...string) {
	for _, v := range values {
		for id := range strings.SplitSeq(v, ",") {
			if id = strings.TrimSpace(id); id != "" {
				s.add(id)
			}
		}
	}
}

func (s *session) add(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.Contains(s.ids, id) {
		return
	}
	if s.ids = append(s.ids, id); len(s.ids) > sessionLength {
		s.ids = slices.Delete(s.ids, 0, 1)
	}
}

// Session returns the ids of the last transactions that the client was told of, at
// most 64. Another client that Joins them reads what this one wrote.
func (c *Client) Session() []string {
	c.session.mu.Lock()
	defer c.session.mu.Unlock()
	return slices.Clone(c.session.ids)
}

// Join makes reads see the transactions of another session, too.
func (c *Client) Join(ids ...string) {
	for _, id := range ids {
		c.session.add(id)
	}
}

// Read returns committed instances, one answer for each key in their order, without
// a step through the log. They include every transaction whose response the client has seen.
func (c *Client) Read(ctx context.Context, concern string, keys ...string) ([]*edgev1.ReadAnswer, error) {
	in := &edgev1.ReadRequest{Concern: concern, Keys: keys, Consistency: edgev1.Consistency_CONSISTENCY_SESSION, After: c.Session()}
	if c.cfg.AskOwners {
		return c.readAtOwners(ctx, in)
	}
	out, err := edgev1.NewReadServiceClient(c).Read(ctx, in)
	return out.GetAnswers(), err
}

// List returns a page of instances. Unless the request says which consistency it wants, the page
// includes every transaction whose response the client has seen.
func (c *Client) List(ctx context.Context, in *edgev1.ListRequest) (*edgev1.ListResponse, error) {
	if in.GetConsistency() == edgev1.Consistency_CONSISTENCY_UNSPECIFIED && len(in.GetAfter()) == 0 {
		in = proto.CloneOf(in)
		in.After = c.Session()
	}
	return edgev1.NewReadServiceClient(c).List(ctx, in)
}
