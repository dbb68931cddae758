package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/testkit/theater"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
)

const (
	// shows is the number of the theater's shows. All seat maps and reservations are for the first.
	shows = 10
	// readers is the number of end users who read. Each request comes from any of them, because a single user who sent
	// that many would exceed their budget.
	readers = 2000
	// buyersPerCaller is the number of end users between whom the reservations of one caller alternate. Each holds one seat.
	buyersPerCaller = 16
)

func showID(n int) string { return fmt.Sprint("show", n) }

// visitor is a signed-in end user.
type visitor struct {
	name, authorization string
	// seat is the seat that the visitor holds, or empty.
	seat string
}

// audience sends the requests of the theater's end users to a deployment.
type audience struct {
	*deployment
	client *http.Client
	// buyers has the visitors of each of the activeCallers, who alone uses them.
	buyers  [activeCallers][]visitor
	readers []visitor
}

func newAudience(d *deployment, tokens *devtoken.Issuer) (_ *audience, err error) {
	// The baseline does not compress its responses.
	transport := &http.Transport{MaxIdleConnsPerHost: maxOutstanding, DisableCompression: true}
	a := &audience{deployment: d, client: &http.Client{Transport: transport, Timeout: 30 * time.Second}}
	for caller := range a.buyers {
		a.buyers[caller], err = signIn(tokens, fmt.Sprintf("buyer%d-", caller), buyersPerCaller)
		if err != nil {
			return nil, err
		}
	}
	a.readers, err = signIn(tokens, "reader", readers)
	return a, err
}

func signIn(tokens *devtoken.Issuer, prefix string, n int) ([]visitor, error) {
	visitors := make([]visitor, n)
	for i := range visitors {
		name := fmt.Sprint(prefix, i)
		token, err := tokens.Token(auth.Principal{Name: name})
		if err != nil {
			return nil, err
		}
		visitors[i] = visitor{name: name, authorization: "Bearer " + token}
	}
	return visitors, nil
}

func (a *audience) request(ctx context.Context, from *visitor, method, path string, body io.Reader) (*http.Request, error) {
	request, err := http.NewRequestWithContext(ctx, method, "http://"+a.servers[0].HTTP+path, body)
	if err != nil {
		return nil, err
	}
	request.Header.Set("Authorization", from.authorization)
	return request, nil
}

func (a *audience) get(ctx context.Context, from *visitor, path string, out any) error {
	request, err := a.request(ctx, from, http.MethodGet, path, nil)
	if err != nil {
		return err
	}
	return exchangeJSON(a.client, request, out)
}

// readSeat is an operation that reads any seat of any show.
func (a *audience) readSeat(ctx context.Context, _ int, rnd *rand.Rand) error {
	id := theater.SeatID(showID(rnd.IntN(shows)), rnd.IntN(theater.SeatsPerShow))
	var seat seatJSON
	if err := a.get(ctx, &a.readers[rnd.IntN(readers)], seatPath+id, &seat); err != nil {
		return err
	}
	if seat.ID != id || seat.Price == 0 || seat.Holder != "" {
		return fmt.Errorf("a read of seat %s returned %+v", id, seat)
	}
	return nil
}

// download returns an operation that gets a seat map from a path. It checks only the length, because decoding would take
// the callers more CPU time than the servers need. checkSeatMap checks the content.
func (a *audience) download(path string) operation {
	// The two states are equally long, and a reader sees no holder, so the length never changes.
	want := int64(len(emptySeatMap()))
	return func(ctx context.Context, _ int, rnd *rand.Rand) error {
		request, err := a.request(ctx, &a.readers[rnd.IntN(readers)], http.MethodGet, path, nil)
		if err != nil {
			return err
		}
		response, err := a.client.Do(request)
		if err != nil {
			return err
		}
		defer func() { _ = response.Body.Close() }()
		if response.StatusCode != http.StatusOK {
			text, _ := io.ReadAll(response.Body) // the status is the error
			return fmt.Errorf("GET %s: %s: %s", path, response.Status, text)
		}
		n, err := io.Copy(io.Discard, response.Body)
		if err == nil && n != want && n != want+1 { // encoding/json adds a newline
			return fmt.Errorf("GET %s returned %d bytes instead of %d", path, n, want)
		}
		return err
	}
}

// reserve is an operation in which a buyer exchanges their seat for the cheapest free one.
func (a *audience) reserve(ctx context.Context, caller int, rnd *rand.Rand) error {
	buyer := &a.buyers[caller][rnd.IntN(buyersPerCaller)]
	body, err := json.Marshal(reserveJSON{ShowID: showID(0), GiveBack: buyer.seat})
	if err != nil {
		return err
	}
	key, err := a.conns[0].NewIdempotencyKey(ctx)
	if err != nil {
		return err
	}
	request, err := a.request(ctx, buyer, http.MethodPost, reservePath, bytes.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set(edge.IdempotencyKey, key)
	var seat seatJSON
	if err := exchangeJSON(a.client, request, &seat); err != nil {
		return err
	}
	buyer.seat = seat.ID
	a.acknowledged.Add(1)
	return nil
}

// mixed is an operation that reads a seat eight times in ten, and otherwise gets the seat map or reserves.
func (a *audience) mixed() operation {
	seatMap := a.download(seatMapPath(showID(0)))
	return func(ctx context.Context, caller int, rnd *rand.Rand) error {
		switch rnd.IntN(10) {
		case 0:
			return a.reserve(ctx, caller, rnd)
		case 1:
			return seatMap(ctx, caller, rnd)
		default:
			return a.readSeat(ctx, caller, rnd)
		}
	}
}

// checkSeatMap compares the seat map that a buyer sees with what all buyers were told. No reservation may be in flight.
func (a *audience) checkSeatMap(ctx context.Context) error {
	viewer, holders := &a.buyers[0][0], map[string]string{}
	for _, buyer := range slices.Concat(a.buyers[:]...) {
		if other := holders[buyer.seat]; other != "" && buyer.seat != "" {
			return fmt.Errorf("both %s and %s have got seat %s", other, buyer.name, buyer.seat)
		}
		holders[buyer.seat] = buyer.name
	}
	var got seatMapJSON
	if err := a.get(ctx, viewer, seatMapPath(showID(0)), &got); err != nil {
		return err
	}
	if want := seatMapFor(viewer.name, holders); !slices.Equal(got.Seats, want.Seats) {
		return fmt.Errorf("%s: the seat map differs from the reservations", a.system)
	}
	return nil
}

// seatMapFor returns the seat map of the first show as a user sees it, given the holder of each seat.
func seatMapFor(user string, holders map[string]string) (out seatMapJSON) {
	for _, s := range theater.Seats(showID(0)).GetSeats() {
		seat := seatJSON{ID: s.GetId(), ShowID: s.GetShowId(), Price: s.GetPrice(), Holder: holders[s.GetId()]}
		out.Seats = append(out.Seats, seat.shownTo(user))
	}
	return out
}

// emptySeatMap returns the JSON of the seat map before the first reservation.
func emptySeatMap() []byte {
	raw, _ := json.Marshal(seatMapFor("", nil)) // cannot fail for these types
	return raw
}

// staticPath is the path of staticFile.
const staticPath = "/static/seats.json"

// staticFile serves a seat map from memory, without authentication.
func staticFile() http.Handler {
	content := emptySeatMap()
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("Content-Length", strconv.Itoa(len(content)))
		_, _ = w.Write(content) // the caller notices a broken response
	})
}
