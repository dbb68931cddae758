package sale

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	stadiumv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/sale/proto/stadium/v1"
)

// Event is the key of the event for which Requests asks.
const Event = "concert"

// Seats is the capacity of the stadium.
const Seats = sections * rowsPerSection * seatsPerRow

const sections, rowsPerSection, seatsPerRow = 50, 25, 40

// Open creates the events, and divides the stadium's seats among them. Their holds outlast any run.
func Open(ctx context.Context, conn grpc.ClientConnInterface, events ...string) error {
	stadium := stadiumv1.NewStadiumServiceClient(conn)
	for _, id := range events {
		event := &stadiumv1.Event{Id: id, Title: "Concert", HoldSeconds: int32(2 * time.Hour / time.Second)}
		if _, err := stadium.CreateEvent(ctx, event); err != nil {
			return fmt.Errorf("create the event %s: %w", id, err)
		}
	}
	for i := range int32(sections) {
		event := events[int(i)%len(events)]
		section := &stadiumv1.Section{
			Id: txn.JoinKey(event, fmt.Sprintf("s%02d", i)), EventId: event, Name: fmt.Sprint("Section ", 100+i), Rank: i,
			Price: int64(20_000 - 300*i),
		}
		_, err := stadium.AddSection(ctx, &stadiumv1.AddSectionRequest{Section: section, Rows: rowsPerSection, Width: seatsPerRow})
		if err != nil {
			return fmt.Errorf("add section %d: %w", i, err)
		}
	}
	return nil
}

// Request is a buyer's request for seats.
type Request struct {
	// Event is the key of the event.
	Event string

	buyer, token string
	count        int32
}

// context adds the buyer's token to ctx.
func (r Request) context(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+r.token)
}

// Requests returns the requests of the given number of buyers, whose names begin with prefix. Every 20th buyer sends
// three, to get around the limit per person.
func Requests(tokens *devtoken.Issuer, prefix string, buyers int, rnd *rand.Rand) ([]Request, error) {
	var requests []Request
	for i := range buyers {
		buyer := fmt.Sprint(prefix, i)
		token, err := tokens.Token(auth.Principal{Name: buyer})
		if err != nil {
			return nil, err
		}
		tries := 1
		if i%20 == 0 {
			tries = 3
		}
		for range tries {
			requests = append(requests, Request{Event, buyer, token, 1 + rnd.Int32N(MaxTickets)})
		}
	}
	return requests, nil
}

// Tally counts calls by their outcome.
type Tally struct {
	Succeeded int `json:"succeeded"`
	// Refused counts the application's refusals, which are correct answers too.
	Refused int `json:"refused"`
	// Shed counts the calls that ran into one of the platform's limits.
	Shed     int `json:"shed"`
	TimedOut int `json:"timed_out"`
	// Failed counts all other errors.
	Failed int `json:"failed"`
	// Examples has the first error of the calls that were shed, of those that timed out, and of those that failed.
	Examples []string `json:"examples,omitempty"`
}

// Answered returns the number of calls that got the application's answer.
func (t Tally) Answered() int { return t.Succeeded + t.Refused }

// Unanswered returns the number of the other calls.
func (t Tally) Unanswered() int { return t.Shed + t.TimedOut + t.Failed }

// Crowd sends the buyers' calls, and remembers what they were told. It is safe for concurrent use.
type Crowd struct {
	mu    sync.Mutex
	tally Tally
	// receipts has the latest response for each order.
	receipts map[string]*stadiumv1.Order
	// overLimit has the requests that were refused because of the limit per person.
	overLimit []Request
	// inDoubt counts the calls whose outcome is unknown.
	inDoubt int
}

// NewCrowd returns a crowd that has sent nothing yet.
func NewCrowd() *Crowd { return &Crowd{receipts: map[string]*stadiumv1.Order{}} }

// Hold sends a request. It returns the order, or nil if the buyer got none.
func (c *Crowd) Hold(ctx context.Context, conn grpc.ClientConnInterface, r Request) *stadiumv1.Order {
	in := &stadiumv1.SeatsRequest{EventId: r.Event, Count: r.count}
	order, err := stadiumv1.NewStadiumServiceClient(conn).Hold(r.context(ctx), in)
	c.record("Hold", r, order, err)
	return order
}

// Checkout pays for the order that a request has got.
func (c *Crowd) Checkout(ctx context.Context, conn grpc.ClientConnInterface, r Request, order *stadiumv1.Order) {
	in := &stadiumv1.CheckoutRequest{OrderId: order.GetId(), Card: "visa"}
	paid, err := stadiumv1.NewStadiumServiceClient(conn).Checkout(r.context(ctx), in)
	c.record("Checkout", r, paid, err)
}

// Tally returns the outcomes so far.
func (c *Crowd) Tally() Tally {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.tally
}

func (c *Crowd) record(method string, r Request, order *stadiumv1.Order, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, unknown := errors.AsType[*client.UnknownOutcomeError](err); unknown {
		c.inDoubt++
	}
	unanswered := func(counter *int) {
		if *counter == 0 {
			c.tally.Examples = append(c.tally.Examples, method+": "+err.Error())
		}
		*counter++
	}
	// The stadium has seats for every buyer, so SoldOut is a wrong answer, and counts as a failure.
	switch st := status.Convert(err); {
	case err == nil:
		c.tally.Succeeded++
		c.receipts[order.GetId()] = order
	case st.Code() == codes.ResourceExhausted && st.Message() == OverLimit:
		c.tally.Refused++
		c.overLimit = append(c.overLimit, r)
	case st.Code() == codes.ResourceExhausted:
		unanswered(&c.tally.Shed)
	case st.Code() == codes.DeadlineExceeded:
		unanswered(&c.tally.TimedOut)
	default:
		unanswered(&c.tally.Failed)
	}
}
