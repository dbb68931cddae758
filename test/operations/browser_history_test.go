package operations

import (
	"testing"

	"github.com/chromedp/chromedp/kb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
)

// Support staff can find a trade from the player's name alone. In this scenario, a player reports
// that a sword has been missing since yesterday.
func TestBrowserHistoryFindsTradeByPlayerName(t *testing.T) {
	w := newSite(t, false)
	heroes := ids(10)
	w.characters(heroes...)
	if _, err := w.game.CreatePlayer(t.Context(),
		&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "0199f3a0", Username: "siegfried"}}); err != nil {
		t.Fatal(err)
	}
	own := "0199f3a1"
	if _, err := w.game.CreateCharacter(t.Context(), &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{
		Id: own, PlayerId: "0199f3a0", Fullname: "Siegfried", Currency: coins(100),
		Items: []*rpgv1.Item{{Id: "i7", Description: "Balmung, a sword"}, {Id: "i8", Description: "a horn"}},
	}}); err != nil {
		t.Fatal(err)
	}
	w.load(200, append(heroes, own)...)
	if _, err := w.game.Trade(t.Context(), &rpgv1.TradeRequest{
		Lhs: &rpgv1.TradeSide{CharacterId: own, Items: []*rpgv1.Item{{Id: "i7"}}},
		Rhs: &rpgv1.TradeSide{CharacterId: heroes[3], Currency: coins(1)},
	}); err != nil {
		t.Fatal(err)
	}
	w.load(200, append(heroes, own)...)

	p := w.open(t)
	p.visit("#/transactions?age=-86400")
	p.search("q", "siegfried text:balmung command:DebitFunds")
	p.await("only the trade of the sword is found", "document.querySelectorAll('#ended [data-row]').length === 1")
	p.shows("siegfried matches", own, "Trade", "hero-03")
	p.inspect("transactions-search")
	p.key("j")
	p.press(kb.Enter)
	p.shows("Trade, requested by 127.0.0.1, took effect on 2 instances.", "DebitFunds", "done")
	p.await("it shows who has the sword", "[...document.querySelectorAll('.diff td.is')].some((td) => td.innerText.includes('Balmung'))")
	p.accessible("what happened")
	// Navigate to the instance, and from there to its transactions.
	p.visit("#/instances/character/" + own + "/history")
	p.await("the change is shown", "[...document.querySelectorAll('.changes .diff td.was')].some((td) => td.innerText.includes('Balmung'))")
	eval[string](p, "[...document.querySelectorAll('main a')].find((a) => a.textContent.includes('Its transactions')).click(); ''")
	p.await("all of them are listed", "location.hash.startsWith('#/transactions?q=') && document.querySelectorAll('tbody tr').length > 10")
}
