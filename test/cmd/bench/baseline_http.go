package main

import (
	"encoding/json"
	"net/http"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
)

// These types are the JSON of the rpg's API. The handwritten service and the callers use them with encoding/json, as a
// program without protobuf would.
type (
	currencyJSON struct {
		Gold    int64 `json:"gold,string"`
		Faction int64 `json:"faction_0,string"`
	}
	characterJSON struct {
		ID       string       `json:"id"`
		PlayerID string       `json:"player_id"`
		Fullname string       `json:"fullname"`
		Active   bool         `json:"active"`
		Currency currencyJSON `json:"currency"`
	}
	sideJSON struct {
		CharacterID string       `json:"character_id"`
		Currency    currencyJSON `json:"currency"`
	}
	// sidesJSON is the request for a trade, or its response.
	sidesJSON[T any] struct {
		Lhs T `json:"lhs"`
		Rhs T `json:"rhs"`
	}
)

// The paths of the two methods. That of a read is followed by the character's id.
const (
	tradePath = "/v1/characters:trade"
	readPath  = "/v1/characters/"
)

// routes returns the HTTP API of the handwritten service.
func (s *pgxService) routes() http.Handler {
	mux := http.NewServeMux()
	handle := func(pattern string, f func(*http.Request) (any, error)) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			out, err := f(r)
			writeJSON(w, out, err)
		})
	}
	handle("POST "+tradePath, s.postTrade)
	handle("GET "+readPath+"{id}", s.getCharacter)
	return mux
}

// writeJSON responds with out, unless err is set.
func writeJSON(w http.ResponseWriter, out any, err error) {
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(out) // the caller notices a broken response
}

func (s *pgxService) postTrade(r *http.Request) (any, error) {
	var in sidesJSON[sideJSON]
	if err := json.NewDecoder(r.Body).Decode(&in); err != nil {
		return nil, err
	}
	t, err := newKeyedTrade(&rpgv1.TradeRequest{
		Lhs: &rpgv1.TradeSide{CharacterId: in.Lhs.CharacterID, Currency: &rpgv1.Currency{Gold: in.Lhs.Currency.Gold}},
		Rhs: &rpgv1.TradeSide{CharacterId: in.Rhs.CharacterID, Currency: &rpgv1.Currency{Faction_0: in.Rhs.Currency.Faction}},
	}, r.Header.Values(edge.IdempotencyKey))
	if err != nil {
		return nil, err
	}
	out, err := s.tradeOnce(r.Context(), t)
	convert := func(c *rpgv1.Character) characterJSON {
		currency := currencyJSON{c.GetCurrency().GetGold(), c.GetCurrency().GetFaction_0()}
		return characterJSON{c.GetId(), c.GetPlayerId(), c.GetFullname(), c.GetActive(), currency}
	}
	return sidesJSON[characterJSON]{convert(out.GetLhs()), convert(out.GetRhs())}, err
}

func (s *pgxService) getCharacter(r *http.Request) (any, error) {
	const query = "SELECT player_id, fullname, active, gold, faction_0 FROM bench_character WHERE id = $1"
	c := characterJSON{ID: r.PathValue("id")}
	err := s.pool.QueryRow(r.Context(), query, c.ID).Scan(&c.PlayerID, &c.Fullname, &c.Active, &c.Currency.Gold, &c.Currency.Faction)
	return c, err
}
