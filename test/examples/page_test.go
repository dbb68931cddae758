package examples

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/chromedp/chromedp"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/test/internal/browser"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

var screenshots = flag.String("screenshots", "", "directory in which the browser tests save pictures of the examples' pages")

// Two players trade on the game's page. The edge that both use is killed during each of three requests, so the page
// must repeat the request and resume its live lists and live queries at the next edge.
func TestBrowsersTradeWhileEdgesAreKilled(t *testing.T) {
	if testing.Short() {
		t.Skip("starts five processes and two browsers")
	}
	childproc.Need(t, "chromium", "chromium-browser", "google-chrome", "google-chrome-stable")
	childproc.Need(t, "npm")
	f := newFleet(t, 4)
	alice, bob := f.signIn("alice"), f.signIn("bob")
	alice.recruit("Brock")
	bob.recruit("Thora")
	bob.doubleClick("#characters .grant") // the balances below would show a second grant
	bob.await("#characters .purse", "100 gold10 gems")
	f.joinWithAnotherSpelling()

	f.killDuring("FundCharacter", whenSent, alice, "#characters .grant")
	alice.await("#characters .purse", "100 gold10 gems")

	// Without its idempotency key, the repeated request would create a second offer.
	alice.fill("#partner", "bob")
	alice.await("#to option", "Thora")
	f.killDuring("CreateOffer", whenCommitted, alice, "#offer button")
	alice.await("#activity .done", "Send an offer to bob", "Grant funds to Brock, as staff", "Recruit Brock")
	alice.await("#sent .terms", "You give 30 gold and get 2 gems")
	bob.await("#received .terms", "You give 2 gems and get 30 gold")
	bob.await("#received small", "Thora ⇄ Brock")
	bob.picture("offer")

	// The offers of both players follow a character's new name.
	_, err := audit.Call(t.Context(), f.core.Client().UpdateCharacter, &rpgv1.UpdateCharacterRequest{
		Character:  &rpgv1.Character{Id: alice.eval(`document.querySelector("#from").value`), Fullname: "Bold Brock"},
		UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{"fullname"}},
	})
	if err != nil {
		t.Fatal(err)
	}
	alice.await("#sent small", "Bold Brock ⇄ Thora")
	bob.await("#received small", "Thora ⇄ Bold Brock")

	// Without its idempotency key, the repeated request would fail, because the offer no longer exists.
	f.killDuring("AcceptOffer", whenCommitted, bob, "#received .accept")
	bob.await("#activity .done", "Accept the offer from alice", "Grant funds to Thora, as staff", "Recruit Thora")
	alice.await("#characters .purse", "70 gold12 gems")
	bob.await("#characters .purse", "130 gold8 gems")
	alice.await("#sent li")
	bob.await("#received li")

	// The resumed lists are still live, and a rejection reaches the player.
	alice.click("#offer button")
	bob.await("#received h3", "From alice")
	alice.await("#sent h3", "To bob")
	bob.click("#received .cancel")
	alice.await("#sent li")
	alice.fill("#give", "71")
	alice.click("#offer button")
	alice.await("#activity .failed:not(:has(.retry))", "Send an offer to bob")
	alice.picture("traded")

	gold := 0
	for _, p := range []*gamePage{alice, bob} {
		c, err := audit.Call(t.Context(), f.core.Client().ReadCharacter,
			&rpgv1.ReadCharacterRequest{Id: p.eval(`document.querySelector("#from").value`)})
		if err != nil {
			t.Fatal(err)
		}
		gold += int(c.GetCurrency().GetGold())
	}
	if gold != 200 {
		t.Errorf("the characters have %d gold after two grants of 100", gold)
	}
	if f.sockets.Load() == 0 {
		t.Error("the live lists did not use a WebSocket, so a few tabs would exhaust the browser's connections")
	}
}

// joinWithAnotherSpelling signs in as Alice while no data can be loaded, and then recruits beside alice.
func (f *fleet) joinWithAnotherSpelling() {
	f.withheld.Store(true)
	p := f.visit("Alice")
	const emptyText = `return !document.querySelector("#game").hidden &&
		getComputedStyle(document.querySelector("#characters"), "::before").content.includes(%q)`
	p.until("the list has failed", fmt.Sprintf(emptyText, "cannot be loaded"))
	f.withheld.Store(false)
	p.until("the list is empty", fmt.Sprintf(emptyText, "You have no characters yet"))
	p.recruit("Mira")
	if err := chromedp.Do(p.ctx, chromedp.Navigate("about:blank")); err != nil {
		f.t.Fatal(err)
	}
}

// The example of the guide runs in Node.js, whose subscriptions use the Connect protocol. Its first edge is dead.
func TestTypeScriptTour(t *testing.T) {
	childproc.Need(t, "npm")
	f := newFleet(t, 0)
	dead := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
	defer dead.Close()
	cmd := exec.CommandContext(t.Context(), "../../tools/typescript.sh", "tour", dead.URL, "http://"+f.core.Addresses.HTTP)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	if strings.HasPrefix(string(out), "SKIPPED") { // Node.js is too old, which is an error in CI
		t.Skip(string(out))
	}
	programtest.Result{Stdout: string(out)}.Want(t, 0, "read: Brock undefined listed: 1", "funding is for staff",
		"live [ 'Brock' ]", "created once: true",
		"live [ 'Brock', 'Thora' ]", "subscribed: Brock", "subscribed: undefined", "outcome: COMMITTED",
		"query: live 2", "query: live 1", "query: rejected NOT_FOUND", "query: live 0")
}

// fleet is a platform in development mode. One process runs the transactions, and the others are only edges. Browsers
// reach each edge through a relay, which shows the test when a request is in flight.
type fleet struct {
	t       *testing.T
	system  *programtest.Platform
	core    *programtest.Process
	origins []string             // of the relays
	trap    atomic.Pointer[trap] // nil unless a kill is pending
	sockets atomic.Int64         // the number of WebSockets that were opened
	// While withheld is true, the relays pass on no new request but those for the page and for tokens.
	withheld atomic.Bool
}

// moment is a point in the life of a request.
type moment int

const (
	whenSent      moment = iota // the edge has received the request, and may or may not have submitted it
	whenCommitted               // the edge has responded with success, but the response has not reached the browser
)

// trap kills the edge that serves the next request for a method.
type trap struct {
	method string
	at     moment
	sprung atomic.Bool
}

func newFleet(t *testing.T, edges int) *fleet {
	t.Helper()
	f := &fleet{t: t, system: programtest.NewServers(t)}
	relays := make([]*httptest.Server, edges)
	for i := range relays {
		relays[i] = httptest.NewUnstartedServer(nil)
		t.Cleanup(relays[i].Close)
		f.origins = append(f.origins, "http://"+relays[i].Listener.Addr().String())
	}
	if edges > 0 {
		f.system.Configure(fmt.Sprintf("edge:\n  allowed_origins: [%s]\n", strings.Join(f.origins, ", ")))
	}
	key := filepath.Join(t.TempDir(), "dev.key")
	f.core = f.system.Start("--dev-key", key)
	for _, relay := range relays {
		edge := programtest.LaunchCommand(t, programtest.BuildRPG(t), f.system.Env(),
			"run --role edge", "-f", f.system.File, "--dev-key", key)
		relay.Config.Handler = f.relay(edge.AwaitReady())
		relay.Start()
	}
	return f
}

// relay forwards requests to an edge, and springs the trap. If the edge is dead, it breaks the connection.
func (f *fleet) relay(edge *programtest.Process) http.Handler {
	// spring kills the edge if the trap is set for this request and moment, and reports whether it did.
	spring := func(r *http.Request, at moment) bool {
		trap := f.trap.Load()
		if trap == nil || trap.at != at || r.Method != http.MethodPost || !strings.HasSuffix(r.URL.Path, "/"+trap.method) ||
			edge.Ended() || !f.trap.CompareAndSwap(trap, nil) {
			return false
		}
		edge.Kill()
		trap.sprung.Store(true)
		return true
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if edge.Ended() { // another test may have taken its port
			panic(http.ErrAbortHandler)
		}
		if f.withheld.Load() && !slices.Contains([]string{"/", "/play.js", "/play.css", "/dev/token"}, r.URL.Path) {
			panic(http.ErrAbortHandler)
		}
		proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: edge.Addresses.HTTP})
		// Without a buffer, the edge has the whole request when WroteRequest is called.
		proxy.Transport = &http.Transport{DisableKeepAlives: true, WriteBufferSize: 1}
		proxy.ErrorLog = log.New(io.Discard, "", 0)
		proxy.ErrorHandler = func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) }
		sent := make(chan struct{})
		r = r.WithContext(httptrace.WithClientTrace(r.Context(), &httptrace.ClientTrace{WroteRequest: func(httptrace.WroteRequestInfo) {
			spring(r, whenSent)
			close(sent)
		}}))
		proxy.ModifyResponse = func(response *http.Response) error {
			<-sent
			if response.StatusCode == http.StatusSwitchingProtocols {
				f.sockets.Add(1)
			}
			if edge.Ended() || response.StatusCode == http.StatusOK && spring(r, whenCommitted) {
				return errors.New("the edge is dead")
			}
			return nil
		}
		proxy.ServeHTTP(w, r)
	})
}

// killDuring clicks a button that calls the method, and waits until the edge that serves the call has been killed.
func (f *fleet) killDuring(method string, at moment, p *gamePage, button string) {
	f.t.Helper()
	trap := &trap{method: method, at: at}
	f.trap.Store(trap)
	p.click(button)
	testkit.Eventually(f.t, "the edge that serves "+method+" is killed", func() error {
		if trap.sprung.Load() {
			return nil
		}
		return errors.New(p.check("return false"))
	})
}

// gamePage is the game's page in a browser of its own.
type gamePage struct {
	t   *testing.T
	ctx context.Context
}

func (f *fleet) signIn(name string) *gamePage {
	f.t.Helper()
	p := f.visit(name)
	p.await("#connection.live", "Live at")
	return p
}

// visit opens the page in a new browser, and submits a name.
func (f *fleet) visit(name string) *gamePage {
	f.t.Helper()
	p := &gamePage{f.t, browser.New(f.t, "Failed to load resource", "WebSocket connection")}
	query := url.Values{"edge": f.origins[1:], "dev_key": {f.core.Addresses.APIKey}}
	if err := chromedp.Do(p.ctx, chromedp.Navigate(f.origins[0]+"/?"+query.Encode())); err != nil {
		f.t.Fatal(err)
	}
	p.await("#sign-in:not([hidden]) button", "Sign in")
	p.picture("sign-in")
	p.fill("#name", name)
	p.click("#sign-in button")
	return p
}

func (p *gamePage) recruit(name string) {
	p.t.Helper()
	p.fill("#fullname", name)
	p.click("#recruit button")
	p.await("#characters h3", name)
	p.await("#activity .done", "Recruit "+name)
}

func (p *gamePage) eval(js string) string {
	p.t.Helper()
	out, err := chromedp.Run(p.ctx, chromedp.Evaluate[string](js))
	if err != nil {
		p.t.Fatalf("%s: %v", js, err)
	}
	return out
}

func (p *gamePage) fill(selector, text string) {
	p.t.Helper()
	p.eval(fmt.Sprintf(`{ const e = document.querySelector(%q); e.value = %q;
		e.dispatchEvent(new Event("input", {bubbles: true})); "" }`, selector, text))
}

// click waits until a button is enabled, and clicks it.
func (p *gamePage) click(selector string) {
	p.t.Helper()
	p.until("the button "+selector, fmt.Sprintf(`const e = document.querySelector(%q); e?.click(); return e !== null`, selector+":enabled"))
}

// doubleClick clicks whatever button the selector matches at each of two moments. The page's own timer sets the pause, so
// that load on the machine cannot stretch it.
func (p *gamePage) doubleClick(selector string) {
	p.t.Helper()
	p.until("the button "+selector, fmt.Sprintf(`const find = () => document.querySelector(%q);
		if (!find() || find().disabled) return false;
		find().click();
		setTimeout(() => find()?.click(), 300);
		return true`, selector))
}

// await waits until the selector matches one element for each prefix, and their texts start with these prefixes.
func (p *gamePage) await(selector string, prefixes ...string) {
	p.t.Helper()
	want, _ := json.Marshal(append([]string{}, prefixes...))
	p.until(fmt.Sprintf("%s shows %s", selector, want), fmt.Sprintf(`const got = document.querySelectorAll(%q), want = %s;
		return got.length === want.length && want.every((text, i) => got[i].textContent.startsWith(text))`, selector, want))
}

// until repeats check until it succeeds.
func (p *gamePage) until(what, body string) {
	p.t.Helper()
	testkit.Eventually(p.t, what, func() error {
		if text := p.check(body); text != "" {
			return errors.New(text)
		}
		return nil
	})
}

// check runs a JavaScript function body. It returns "" if that returns true, and the page's text otherwise.
func (p *gamePage) check(body string) string {
	p.t.Helper()
	const script = `(() => { %s })() ? "" : "the page shows: " + document.body.innerText`
	return p.eval(fmt.Sprintf(script, body))
}

// picture saves a screenshot if -screenshots is set.
func (p *gamePage) picture(name string) {
	p.t.Helper()
	if *screenshots == "" {
		return
	}
	raw, err := chromedp.Run(p.ctx, chromedp.CaptureScreenshot())
	if err == nil {
		err = os.WriteFile(filepath.Join(*screenshots, name+".png"), raw, 0o600)
	}
	if err != nil {
		p.t.Fatal(err)
	}
}
