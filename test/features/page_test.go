package features

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"github.com/chromedp/chromedp"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	"github.com/rocketcycle/rocketcycle/test/browser"
)

// playPage is the game's web page in a browser.
type playPage struct {
	t   *testing.T
	ctx context.Context
}

func (p playPage) until(what, expression string) {
	p.t.Helper()
	if ok, err := chromedp.Run(p.ctx, chromedp.Poll[bool](expression)); err != nil || !ok {
		text, _ := chromedp.Run(p.ctx, chromedp.Text("body"))
		p.t.Fatalf("not seen: %s: %v\n%s", what, err, text)
	}
}

func (p playPage) do(steps ...chromedp.Action[chromedp.Void]) {
	p.t.Helper()
	if err := chromedp.Do(p.ctx, steps...); err != nil {
		p.t.Fatal(err)
	}
}

// The page creates two characters and runs one trade that commits and one that aborts. It shows
// their steps, their outcomes and both balances.
func TestPage(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	edge := w.start(node.AllRoles())
	p := playPage{t, browser.New(t)}
	until, do := p.until, p.do
	const gold = `document.querySelector("#gold-lhs").textContent + " " + document.querySelector("#gold-rhs").textContent`
	const outcome = `document.querySelector("#outcome").textContent`
	do(chromedp.Navigate(edge.http)) // redirects to the only page
	until("a connection", `document.querySelector("#connection").textContent === "connected"`)
	do(chromedp.Click("#make"))
	until("the gold of both", gold+` === "100 100"`)
	do(chromedp.Click("#submit"))
	until("a committed trade", outcome+` === "committed"`)
	until("its steps", `document.querySelectorAll("#steps li.done").length === 4`)
	until("whose they are", `document.querySelector("#steps").textContent.includes("Brock: DebitFunds done")`)
	until("the gold after it", gold+` === "90 110"`)
	do(chromedp.SetValue("#gold", "1000"), chromedp.Click("#submit"))
	until("a refusal", outcome+`.startsWith("aborted: ")`)
	until("the gold after it", gold+` === "90 110"`)
	// Changes by other clients also appear.
	id, err := chromedp.Run(p.ctx, chromedp.Value("#lhs"))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := edge.FundCharacter(t.Context(), &rpgv1.FundCharacterRequest{Id: id, Currency: &rpgv1.Currency{Gold: 5}}); err != nil {
		t.Fatal(err)
	}
	until("what another client did", gold+` === "95 110"`)
	until("still the refusal, whose request has been answered as well", outcome+`.startsWith("aborted: ")`)
	do(chromedp.Navigate("about:blank")) // leave the page first, or it would log a connection error when the edge stops
	edge.stop()
}

// If the edge requires an API key, the page prompts for one.
func TestPageWithKey(t *testing.T) {
	key, line, err := auth.NewKey("anna", auth.Submitter)
	if err != nil {
		t.Fatal(err)
	}
	w := newWorld(t)
	w.cfg.Edge.Auth = &platformv1.Auth{Keys: new(filepath.Join(t.TempDir(), "keys"))}
	if err := os.WriteFile(w.cfg.Edge.Auth.GetKeys(), []byte(line+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	edge := w.start(node.AllRoles())
	p := playPage{t, browser.New(t, "401", "WebSocket connection")}
	p.do(chromedp.Navigate(edge.http + "/play/"))
	p.until("the question", `document.querySelector("#letin").checkVisibility()`)
	p.do(chromedp.SetValue("#key", key), chromedp.Click("#letin button"))
	p.until("a connection", `document.querySelector("#connection").textContent === "connected" && !document.querySelector("#letin").checkVisibility()`)
	p.do(chromedp.Click("#make"))
	p.until("the gold of a character", `document.querySelector("#gold-rhs").textContent === "100"`)
	p.do(chromedp.Navigate("about:blank"))
	edge.stop()
}
