package client

import (
	"context"
	"slices"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"

	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// sessionLength is the number of transaction IDs that a session keeps. Dropping older IDs is safe: a list that reflects
// a transaction also reflects those that were acknowledged before it.
const sessionLength = 64

// idLength is the length of a transaction ID as text.
const idLength = 36

// session holds the IDs of the client's most recent transactions. List sends these IDs with its
// requests, so that the results reflect the client's own writes.
type session struct {
	mu sync.Mutex
	// ids is a ring, whose oldest element is at the index next. It may repeat an ID, so that a write need not search it.
	ids  [sessionLength]string
	next int
}

// addHeader adds the transaction IDs in the given values of the rkcy-txn-id header. Even an error
// response can carry this header, because a request may fail after some of its transactions have
// committed.
func (s *session) addHeader(values ...string) {
	for _, v := range values {
		if len(v) == idLength { // the usual case
			s.add(v)
			continue
		}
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
	s.ids[s.next] = id
	s.next = (s.next + 1) % sessionLength
}

// Session returns the IDs of the client's most recent transactions, at most 64. Pass them to
// another client's Join to let it list this client's writes.
func (c *Client) Session() []string {
	s := &c.session
	s.mu.Lock()
	ring := slices.Concat(s.ids[s.next:], s.ids[:s.next])
	s.mu.Unlock()
	var ids []string
	for _, id := range ring {
		if id != "" && !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	return ids
}

// Join adds transaction IDs, as returned by another client's Session method, to this client's session, so that its
// later lists reflect those transactions.
func (c *Client) Join(ids ...string) {
	known := c.Session() // an ID that comes again must not displace a later one
	for _, id := range ids {
		if !slices.Contains(known, id) {
			known = append(known, id)
			c.session.add(id)
		}
	}
}

// Read returns the committed state of instances, one result per key and in the same order. It
// normally does not go through the log. The results reflect every transaction whose response any
// client has received.
func (c *Client) Read(ctx context.Context, concern string, keys ...string) ([]*edgev1.ReadResult, error) {
	in := &edgev1.ReadRequest{Concern: concern, Keys: keys}
	out, err := edgev1.NewReadServiceClient(c).Read(ctx, in)
	return out.GetResults(), err
}

// List returns a page of instances. Unless the request sets Consistency or After, the page reflects
// every transaction whose response the client has received.
func (c *Client) List(ctx context.Context, in *edgev1.ListRequest) (*edgev1.ListResponse, error) {
	if in.GetConsistency() == edgev1.Consistency_CONSISTENCY_UNSPECIFIED && len(in.GetAfter()) == 0 {
		in = proto.CloneOf(in)
		in.After = c.Session()
	}
	return edgev1.NewReadServiceClient(c).List(ctx, in)
}
