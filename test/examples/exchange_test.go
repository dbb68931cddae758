package examples

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/test/internal/browser"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// An anonymous user watches the exchange's page on a phone, and a user trades with the bots on it.
func TestBrowserTradesOnExchange(t *testing.T) {
	if testing.Short() {
		t.Skip("builds another program, and runs it with bots and a browser")
	}
	childproc.Need(t, "npm")
	programtest.BuildPages(t)
	s, path := programtest.NewBareServers(t), childproc.Build(t, "examples/exchange")
	s.DSN = devpostgres.Test(t).NewDatabase(t)
	file, err := os.ReadFile("../../examples/exchange/platform.yaml")
	if err != nil {
		t.Fatal(err)
	}
	s.WriteFile(strings.Replace(string(file), "name: exchange", "name: "+s.Name, 1))
	programtest.RunProgram(t, path, s.Env(), "platform", "update", "-f", s.File).Want(t, 0)
	programtest.RunProgram(t, path, s.Env(), "db", "migrate", "-f", s.File).Want(t, 0)
	at := programtest.LaunchProgram(t, path, s.Env(), "-f", s.File,
		"--dev-key", filepath.Join(t.TempDir(), "dev.key")).AwaitReady().Addresses
	bots := programtest.Spawn(t, exec.Command(path, "bots", "--edge", at.GRPC))
	if *screenshots != "" {
		time.Sleep(100 * time.Second) // the price chart needs a history
	}

	p := &gamePage{t, browser.New(t, "status of 400")} // an order is refused
	visit := func(addr string, width int64) {
		if err := chromedp.Do(p.ctx, chromedp.EmulateViewport(width, 900, chromedp.EmulateScale(1.5)),
			chromedp.Navigate("http://"+addr)); err != nil {
			t.Fatal(err)
		}
		for _, rows := range []string{"#markets button", "#bids .row", "#asks .row", "#trades .row", "#leaders .row"} {
			p.until(rows, fmt.Sprintf("return document.querySelectorAll(%q).length >= 4", rows))
		}
		p.await("#connection", "Live")
		p.until("the meters", `return ["#rate", "#latency"].every((id) => parseFloat(document.querySelector(id).textContent) > 0)`)
		p.until("the page fits", `return document.documentElement.scrollWidth <= innerWidth`)
	}
	// Only an edge with authentication has anonymous users. At the first one, a client without a token is an admin.
	keys := filepath.Join(t.TempDir(), "keys")
	_, line, err := auth.NewKey("staff", auth.Submitter)
	if err == nil {
		err = os.WriteFile(keys, []byte(line), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	guarded := programtest.LaunchProgram(t, path, s.Env(), "-f", s.File, "--role", "edge", "--set", "edge.auth.keys="+keys)
	visit(guarded.AwaitReady().Addresses.HTTP, 375)

	visit(at.HTTP, 900)
	visit(at.HTTP, 1440)
	p.fill("[name=user]", "alice")
	p.click("#sign-in button")
	p.await("#user", "alice")
	p.click("#markets button:first-child")
	p.doubleClick("#deposit")
	p.await("#balances .row:first-child", "USD250,000.00")
	p.eval(`window.prompt = () => "alice@example.com"; ""`)
	p.click("#withdraw")
	p.await("#balances .row:first-child", "USD249,000.00")

	place := func(side, quantity, price, lifetime string) {
		p.click("[value=" + side + "]")
		p.fill("[name=quantity]", quantity)
		p.fill("[name=price]", price)
		p.fill("[name=lifetime]", lifetime)
		p.doubleClick("#place") // the orders and balances would show a second one
	}
	place("buy", "10", "1.00", "0")
	p.await("#orders .row span:nth-child(2)", "1.00")
	p.await("#balances .row:first-child", "USD248,990.00")
	p.click("#orders button")
	p.await("#orders .row")
	p.await("#balances .row:first-child", "USD249,000.00")
	place("buy", "1000000", "999.00", "0")
	p.await("#notice", "the balance is $249000.00, and cannot change by -$999000000.00")
	place("buy", "5", "999.00", "0")
	p.until("the bought units", `return /,005/.test(document.querySelector("#balances").textContent)`)

	if *screenshots == "" {
		tradeInQuietMarket(p, at.HTTP, place)
	} else {
		for i, offset := range []float64{0.9, -0.65, 0.55, -0.4, -1.1, 1.35} {
			price := p.eval(fmt.Sprintf(`(+document.querySelector("#last").textContent + %v).toFixed(2)`, offset))
			place(map[bool]string{true: "sell", false: "buy"}[offset > 0], fmt.Sprint(40+25*i), price, fmt.Sprint(i%2*3600))
			p.until("the order", fmt.Sprintf(`return document.body.innerText.includes("/ %d")`, 40+25*i))
		}
		p.click("[value=buy]")
		time.Sleep(5 * time.Second) // the last notice disappears
		p.picture("screenshot")
	}
	if bots.Ended() {
		t.Error("the bots have stopped")
	}
}

// tradeInQuietMarket checks that the page explains what the rules do to orders, in a market without bots.
func tradeInQuietMarket(p *gamePage, addr string, place func(side, quantity, price, lifetime string)) {
	asStaff := func(method, body string) {
		response, err := http.Post("http://"+addr+"/exchange.v1.Exchange/"+method, "application/json", strings.NewReader(body))
		if err != nil {
			p.t.Fatal(err)
		}
		_ = response.Body.Close()
		if response.StatusCode != http.StatusOK {
			p.t.Fatalf("%s: %s", method, response.Status)
		}
	}
	says := func(pattern string) {
		p.until("the notice "+pattern, "return /"+pattern+`/.test(document.querySelector("#notice").textContent)`)
	}
	asStaff("CreateMarket", `{"id": "AAA"}`)
	asStaff("Deposit", `{"owner": "sam", "funds": {"asset": "AAA", "amount": 103}}`)
	for range 103 {
		asStaff("PlaceOrder", `{"owner": "sam", "market": "AAA", "side": "SELL", "price": 100, "quantity": 1}`)
	}
	p.until("the new market", `const tab = [...document.querySelectorAll("#markets button")].find((b) => b.textContent === "AAA");
		tab?.click(); return tab !== undefined`)
	place("buy", "150", "1.00", "0")
	says("Filled 100 of 150 .* The other 50 were canceled")
	place("buy", "1", "0.50", "0")
	says("Filled 0 of 1 .* The rest is in the book")
	place("sell", "1", "0.40", "0")
	says("It canceled 1 of your own orders")
	p.await("#orders .row b", "Sell AAA") // the list can still show the canceled order when the response arrives
	p.click("#orders button")
	p.await("#orders .row")
	p.fill("[name=kind]", "market")
	place("buy", "5", "", "0")
	says("Filled 3 of 5 .* because a market order")
}
