package guide

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/golang-jwt/jwt/v5"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/test/internal/browser"
)

// A user of a new project with accounts stays logged in until logging out. TestAccountPages has the other forms.
func TestLoginInBrowser(t *testing.T) {
	if testing.Short() {
		t.Skip("builds a project, and waits for tokens to expire")
	}
	childproc.Need(t, "npm")
	a := newApprentice(t)
	site := newShortTokenProxy(t)
	a.env = append(a.env, "PUBLIC_URL="+site.URL, "ACCOUNTS_KEY_FILE="+site.keyFile)
	run := func(commands ...string) {
		t.Helper()
		for _, command := range commands {
			a.succeed(command)
			if command == "make run" {
				site.edge.Store(a.game.names["localhost:11370"])
			}
		}
	}
	run("rkcy new bank --accounts", "cd bank", "make test", "make run", "build/bank edge create account id=shop")
	first := browser.Tab{T: t, Ctx: browser.New(t, "WebSocket", "Failed to load resource")} // restarts and refused requests
	open := func(b browser.Tab, url string) { b.Check(chromedp.Do(b.Ctx, chromedp.Navigate(url))) }
	follow := func(b browser.Tab, purpose string) { b.Eval(`location.href = "` + a.link(site.URL, purpose) + `"`) }

	t.Log("sign up, and see a live change")
	open(first, site.URL+"/#signup")
	first.Submit("#signup", "email", "ann@example.com", "password", "password")
	first.Await("#signup output", "common")
	first.Submit("#signup", "password", "seven blue kettles")
	follow(first, "confirm")
	first.Submit("#confirm")
	first.Submit("#open", "account", "ann")
	first.Await("#accounts", "ann 100 shop 0")

	t.Log("a reload, and a second tab")
	site.short.Store(true)
	open(first, site.URL+"/?again")
	first.Await("#user", "ann@example.com")
	ctx, closeTab := chromedp.NewContext(first.Ctx)
	defer closeTab()
	second := browser.Tab{T: t, Ctx: ctx}
	open(second, site.URL)
	first.Submit("#transfer", "to", "shop", "amount", "10")
	second.Await("#accounts", "ann 90 shop 10")
	first.Await("#accounts", "ann 90 shop 10")

	t.Log("several refreshes in each tab change nothing on the screen")
	second.Await("#transfer", "")
	second.Eval(`window.changes = [];
		new MutationObserver(() => changes.push(document.body.innerText))
			.observe(document.body, {subtree: true, childList: true, characterData: true}); ""`)
	for range 6 {
		before := site.tokens.Load()
		testkit.Eventually(t, "a token is refreshed", func() error {
			if site.tokens.Load() == before {
				return errNotYet
			}
			return nil
		})
	}
	if changes := second.Eval(`changes.join("\n")`); changes != "" {
		t.Errorf("the screen has shown:\n%s", changes)
	}
	site.short.Store(false)

	t.Log("a restart")
	a.stop()
	second.Await("#state", "reconnecting")
	run("make run", "build/bank edge transfer from=shop to=ann amount=3")
	second.Await("#accounts", "ann 93 shop 7")
	first.Await("#accounts", "ann 93 shop 7")

	t.Log("a logout in one tab ends the other's screen, and a reload does not bring it back")
	first.Submit("#logout")
	second.Await("#login", "Password")
	if text := second.Eval("document.body.innerText"); strings.Contains(text, "shop") {
		t.Errorf("after the logout, the other tab shows %q", text)
	}
	open(first, site.URL+"/?anew#forgot")

	t.Log("a reset, and a login with the new password, which the other tab follows")
	first.Submit("#forgot", "email", "ann@example.com")
	follow(first, "reset")
	first.Submit("#reset", "password", "eight red kettles")
	second.Await("#accounts", "ann 93")
	second.Submit("#logout")
	first.Submit("#login", "email", "ann@example.com", "password", "seven blue kettles")
	first.Await("#login output", "wrong")
	first.Submit("#login", "password", "eight red kettles")
	second.Await("#accounts", "ann 93")
	first.Await("#accounts", "ann 93")
	checkWidths(first)
}

var errNotYet = errors.New("not yet")

// link waits until the program has printed a link to a site, and returns the first.
func (a *apprentice) link(site, purpose string) (link string) {
	a.t.Helper()
	pattern := linkPattern(site, purpose)
	testkit.Eventually(a.t, "the link is printed", func() error {
		link = pattern.FindString(a.log.String())
		if link == "" {
			return errNotYet
		}
		return nil
	})
	return link
}

// shortTokenProxy gives a program one address through its restarts. It can shorten the life of the access tokens that
// it passes on, so that the edge really ends their streams.
type shortTokenProxy struct {
	*httptest.Server
	keyFile string
	edge    atomic.Value // the program's address
	short   atomic.Bool
	tokens  atomic.Int64 // the number of shortened tokens
}

const (
	signingKey = "0123456789abcdef0123456789abcdef"
	// shortLife is well above the 5 s after which the client takes a stream for healthy.
	shortLife = 15 * time.Second
)

func newShortTokenProxy(t *testing.T) *shortTokenProxy {
	t.Helper()
	p := &shortTokenProxy{keyFile: filepath.Join(t.TempDir(), "accounts.key")}
	if err := os.WriteFile(p.keyFile, []byte(signingKey), 0o600); err != nil {
		t.Fatal(err)
	}
	p.Server = httptest.NewServer(&httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(&url.URL{Scheme: "http", Host: p.edge.Load().(string)})
			r.Out.Host = r.In.Host
		},
		ModifyResponse: p.shorten,
		ErrorHandler:   func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) },
	})
	t.Cleanup(p.Close)
	return p
}

func (p *shortTokenProxy) shorten(r *http.Response) error {
	if !p.short.Load() || r.Request.URL.Path != "/auth/refresh" || r.StatusCode != http.StatusOK {
		return nil
	}
	var reply map[string]any
	if err := errors.Join(json.NewDecoder(r.Body).Decode(&reply), r.Body.Close()); err != nil {
		return err
	}
	claims := jwt.MapClaims{}
	token, _, err := jwt.NewParser().ParseUnverified(reply["access_token"].(string), claims)
	if err != nil {
		return err
	}
	claims["exp"] = time.Now().Add(shortLife).Unix()
	reply["access_token"] = must(token.SignedString([]byte(signingKey)))
	r.Body = io.NopCloser(bytes.NewReader(must(json.Marshal(reply))))
	r.ContentLength = -1
	r.Header.Del("Content-Length")
	p.tokens.Add(1)
	return nil
}

// lockedBuffer is a buffer that one goroutine can read while another writes to it.
type lockedBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *lockedBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

func (b *lockedBuffer) Reset() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.text.Reset()
}
