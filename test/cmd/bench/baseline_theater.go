package main

import (
	"encoding/json"
	"errors"
	"net/http"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
)

// theaterSchema is the database of pgxTheater. Each request takes one statement, and each statement has its index. A
// reservation passes over a seat that another has locked, so buyers never wait for each other.
const theaterSchema = `CREATE TABLE seat (
	id text PRIMARY KEY, show_id text NOT NULL, price bigint NOT NULL, holder text NOT NULL DEFAULT ''
) WITH (fillfactor = 85);
CREATE INDEX ON seat (show_id, id);
CREATE INDEX ON seat (show_id, price, id) WHERE holder = '';
CREATE TABLE request (
	buyer text, key text, seat_id text NOT NULL, at timestamptz NOT NULL DEFAULT now(), PRIMARY KEY (buyer, key));

CREATE FUNCTION reserve(buyer text, key text, the_show text, give_back text) RETURNS seat LANGUAGE plpgsql AS $$
DECLARE best seat;
BEGIN
	UPDATE seat SET holder = buyer WHERE id = (
		SELECT id FROM seat WHERE show_id = the_show AND holder = '' ORDER BY price, id LIMIT 1 FOR UPDATE SKIP LOCKED)
	RETURNING * INTO STRICT best;
	INSERT INTO request VALUES (buyer, key, best.id);
	IF give_back <> '' THEN
		UPDATE seat SET holder = '' WHERE id = give_back AND holder = buyer RETURNING id INTO STRICT give_back;
	END IF;
	RETURN best;
END $$`

// These types are the JSON of the theater's API.
type (
	seatJSON struct {
		ID     string `json:"id"`
		ShowID string `json:"show_id"`
		Price  int64  `json:"price,string"`
		State  string `json:"state"`
		Holder string `json:"holder"`
	}
	seatMapJSON struct {
		Seats []seatJSON `json:"seats"`
	}
	reserveJSON struct {
		ShowID   string `json:"show_id"`
		GiveBack string `json:"give_back"`
	}
)

// The values of seatJSON.State.
const (
	seatFree = "FREE"
	seatHeld = "HELD"
)

// The paths of the theater's API. That of a seat is followed by its id.
const (
	seatPath    = "/v1/seats/"
	reservePath = "/v1/reservations"
)

func seatMapPath(show string) string { return "/v1/shows/" + show + "/seats" }

// shownTo returns a stored seat as a user sees it.
func (s seatJSON) shownTo(user string) seatJSON {
	s.State = choose(s.Holder == "", seatFree, seatHeld)
	if s.Holder != user {
		s.Holder = ""
	}
	return s
}

// pgxTheater serves the API of package theater with PostgreSQL alone.
type pgxTheater struct {
	pool   *pgxpool.Pool
	tokens *devtoken.Issuer
}

func (s *pgxTheater) routes() http.Handler {
	mux := http.NewServeMux()
	handle := func(pattern string, f func(r *http.Request, user string) (any, error)) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			user, err := s.tokens.Authenticate(r.Context(), auth.Credentials{Authorization: r.Header.Values("Authorization")})
			if err != nil {
				http.Error(w, err.Error(), http.StatusUnauthorized)
				return
			}
			out, err := f(r, user.Name)
			writeJSON(w, out, err)
		})
	}
	handle("GET "+seatPath+"{id}", s.getSeat)
	handle("GET "+seatMapPath("{show}"), s.getSeatMap)
	handle("POST "+reservePath, s.postReservation)
	mux.Handle(staticPath, staticFile())
	return mux
}

func (s *pgxTheater) getSeat(r *http.Request, user string) (any, error) {
	seat := seatJSON{ID: r.PathValue("id")}
	err := s.pool.QueryRow(r.Context(), "SELECT show_id, price, holder FROM seat WHERE id = $1", seat.ID).
		Scan(&seat.ShowID, &seat.Price, &seat.Holder)
	return seat.shownTo(user), err
}

func (s *pgxTheater) getSeatMap(r *http.Request, user string) (any, error) {
	seat := seatJSON{ShowID: r.PathValue("show")}
	rows, err := s.pool.Query(r.Context(), "SELECT id, price, holder FROM seat WHERE show_id = $1 ORDER BY id", seat.ShowID)
	if err != nil {
		return nil, err
	}
	var out seatMapJSON
	_, err = pgx.ForEachRow(rows, []any{&seat.ID, &seat.Price, &seat.Holder}, func() error {
		out.Seats = append(out.Seats, seat.shownTo(user))
		return nil
	})
	return out, err
}

// postReservation reserves a seat. A repeated idempotency key violates the primary key, which rolls the updates back.
func (s *pgxTheater) postReservation(r *http.Request, user string) (any, error) {
	var in reserveJSON
	if err := json.NewDecoder(r.Body).Decode(&in); err != nil {
		return nil, err
	}
	seat, key := seatJSON{ShowID: in.ShowID, Holder: user}, r.Header.Get(edge.IdempotencyKey)
	err := s.pool.QueryRow(r.Context(), "SELECT id, price FROM reserve($1, $2, $3, $4)", user, key, in.ShowID, in.GiveBack).
		Scan(&seat.ID, &seat.Price)
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code == uniqueViolation {
		const stored = "SELECT id, price FROM request JOIN seat ON id = seat_id WHERE buyer = $1 AND key = $2"
		err = s.pool.QueryRow(r.Context(), stored, user, key).Scan(&seat.ID, &seat.Price)
	}
	return seat.shownTo(user), err
}
