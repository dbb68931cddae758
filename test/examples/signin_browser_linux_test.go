package examples

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"google.golang.org/grpc/metadata"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/test/internal/browser"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// A user signs in at the OpenID Connect provider of the npm package oidc-provider, and follows its characters on a React
// page in strict mode (see examples/recipes/signin). The page, the provider and the edge are behind nginx.
// The edge knows only the provider's URL.
func TestBrowsersSignInBehindProxy(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for longer than nginx's timeout, and for tokens to expire")
	}
	childproc.Need(t, "chromium", "chromium-browser", "google-chrome", "google-chrome-stable")
	s := newSite(t)
	proxy, provider := s.startProxy(), s.startProvider("first", time.Hour)
	s.signIn("alice")
	s.awaitLists("live")
	s.recruit("Brock")
	s.awaitLists("live")
	s.awaitStreams(3) // strict mode has mounted each list twice

	t.Log("nothing happens for longer than nginx's timeout of 60 s")
	time.Sleep(70 * time.Second)
	s.create("Thora")
	s.awaitLists("live")
	for id, list := range s.seen() {
		if slices.ContainsFunc(list.Shown, func(v view) bool { return v.State == "reconnecting" }) {
			t.Errorf("the %s list was interrupted: %v", id, list.Shown)
		}
	}

	t.Log("the provider restarts with a new key, so the lists must replace tokens that have not expired")
	provider.Kill()
	provider = s.startProvider("second", 5*time.Second)
	s.recruit("Ulla")
	s.awaitLists("live")
	s.awaitKey("second")
	s.dismiss("Brock")
	s.awaitLists("live")

	t.Log("the tokens expire while the provider is down, and it returns with another key")
	provider.Kill()
	s.awaitProviderDown()
	s.awaitLists("reconnecting")
	s.create("Vidar")
	s.dismiss("Thora")
	s.startProvider("third", time.Hour)
	s.awaitKey("third")
	s.awaitLists("live")

	t.Log("the proxy restarts")
	proxy.Kill()
	s.awaitLists("reconnecting")
	s.dismiss("Ulla")
	s.create("Wanda")
	s.startProxy()
	s.awaitLists("live")
	s.recruit("Yngve")
	s.awaitLists("live")

	s.awaitStreams(3)
	s.checkHistory()
	s.page.click("#leave")
	s.awaitStreams(0)
}

// site is a game on the web, with one user.
type site struct {
	t            *testing.T
	dir          string
	system       *programtest.Platform
	edge         *programtest.Process
	page         *gamePage
	origin       string // of the proxy
	proxyPort    int
	providerPort int
	staffKey     string
	// characters holds the names of the user's characters, in order. history has every value that it has had, as text.
	characters, history []string
}

// view is what a list shows at one time.
type view struct{ State, Names string }

// listRecord is what the page has recorded about a list.
type listRecord struct {
	Mounts int
	Kid    string
	Shown  []view
}

// newSite bundles the page and starts the platform.
func newSite(t *testing.T) *site {
	t.Helper()
	childproc.Need(t, "npm")
	childproc.Need(t, "nginx", "/usr/sbin/nginx")
	s := &site{t: t, dir: t.TempDir(), history: []string{""}}
	out, err := exec.CommandContext(t.Context(), "../../tools/typescript.sh", "signin", filepath.Join(s.dir, "app")).CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	if strings.HasPrefix(string(out), "SKIPPED") { // Node.js is too old, which is an error in CI
		t.Skip(string(out))
	}
	s.proxyPort, s.providerPort = childproc.ReservePort(t), childproc.ReservePort(t)
	s.origin = fmt.Sprintf("http://127.0.0.1:%d", s.proxyPort)
	key, line, err := auth.NewKey("staff", auth.Submitter)
	if err != nil {
		t.Fatal(err)
	}
	s.staffKey, s.system = key, programtest.NewServers(t)
	s.edge = s.system.Start("--set", "edge.auth.issuers.0.url="+s.origin+"/id", "--set", "edge.auth.keys="+s.write("keys", line))
	return s
}

func (s *site) write(name, text string) (path string) {
	s.t.Helper()
	path = filepath.Join(s.dir, name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		s.t.Fatal(err)
	}
	return path
}

// startProxy starts nginx with the shipped configuration. It adds the other servers, and restores nginx's default
// timeout, which is what other proxies have.
func (s *site) startProxy() *programtest.Process {
	s.t.Helper()
	args := childproc.Nginx{
		Dir: s.dir, HTTPPort: s.proxyPort, GRPCPort: childproc.ReservePort(s.t),
		EdgeHTTP: s.edge.Addresses.HTTP, EdgeGRPC: s.edge.Addresses.GRPC,
		Locations: fmt.Sprintf(`proxy_read_timeout 60s;
location /id/ { proxy_pass http://127.0.0.1:%d; }
location /app/ { root .; types { text/html html; text/javascript js; } }
location /connections { stub_status; }`, s.providerPort),
	}.Args(s.t)
	return s.serve("/connections", args[0], args[1:]...)
}

// startProvider starts the identity provider with a new key.
func (s *site) startProvider(kid string, tokenLife time.Duration) *programtest.Process {
	s.t.Helper()
	settings, err := json.Marshal(map[string]any{
		"issuer": s.origin + "/id", "page": s.origin + "/app/", "audience": s.system.Name + ".dev", "port": s.providerPort,
		"file": filepath.Join(s.dir, "provider.json"), "kid": kid, "tokenSeconds": tokenLife.Seconds(),
	})
	if err != nil {
		s.t.Fatal(err)
	}
	return s.serve("/id/jwks", "node", "signin/provider.js", string(settings))
}

// serve starts a program, and waits until the proxy serves the path.
func (s *site) serve(path, program string, args ...string) *programtest.Process {
	s.t.Helper()
	p := programtest.Spawn(s.t, exec.Command(program, args...))
	testkit.Eventually(s.t, program+" serves", func() error {
		if p.Ended() {
			s.t.Fatalf("%s has ended: %v", program, p.Cmd.ProcessState)
		}
		_, err := s.get(path)
		return err
	})
	return p
}

func (s *site) get(path string) (string, error) {
	request, err := http.NewRequestWithContext(s.t.Context(), http.MethodGet, s.origin+path, nil)
	if err != nil {
		return "", err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return "", err
	}
	defer func() { _ = response.Body.Close() }()
	if response.StatusCode != http.StatusOK {
		return "", errors.New(response.Status)
	}
	body, err := io.ReadAll(response.Body)
	return string(body), err
}

// signIn opens the page, and fills in the provider's forms.
func (s *site) signIn(name string) {
	s.t.Helper()
	s.page = &gamePage{s.t, browser.New(s.t, "Failed to load resource", "WebSocket connection", "Content Security Policy")}
	if err := chromedp.Do(s.page.ctx, chromedp.Navigate(s.origin+"/app/")); err != nil {
		s.t.Fatal(err)
	}
	for _, step := range []string{
		fmt.Sprintf(`f = document.forms[0]; f.login.value = %q; f.password.value = "any"; f.submit(); true`, name),
		`document.querySelector("[value=consent]").form.submit(); true`,
		`document.querySelector("#recruit").id === "recruit"`,
	} {
		testkit.Eventually(s.t, step, func() error { // a step throws until its page has loaded
			_, err := chromedp.Run(s.page.ctx, chromedp.Evaluate[bool](step))
			return err
		})
	}
}

// recruit creates a character on the page, with a new token.
func (s *site) recruit(name string) {
	s.t.Helper()
	s.page.fill("#fullname", name)
	s.page.click("#recruit")
	s.record(append(s.characters, name), nil)
}

// create and dismiss change the user's characters as staff, which needs neither the proxy nor the provider.
func (s *site) create(name string) {
	s.t.Helper()
	_, err := audit.Call(s.staff("create-"+name), s.edge.Client().CreateCharacter,
		&rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{Id: name, PlayerId: "p1", Fullname: name}})
	s.record(append(s.characters, name), err)
}

func (s *site) dismiss(name string) {
	s.t.Helper()
	_, err := audit.Call(s.staff("dismiss-"+name), s.edge.Client().DeleteCharacter, &rpgv1.DeleteCharacterRequest{Id: name})
	s.record(slices.DeleteFunc(s.characters, func(c string) bool { return c == name }), err)
}

func (s *site) staff(key string) context.Context {
	return metadata.AppendToOutgoingContext(s.t.Context(), "x-api-key", s.staffKey, "idempotency-key", key)
}

func (s *site) record(characters []string, err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
	s.characters, s.history = characters, append(s.history, strings.Join(characters, " "))
}

// awaitLists waits until all lists are in the state, and show the current characters.
func (s *site) awaitLists(state string) {
	s.t.Helper()
	text := state + ": " + strings.Join(s.characters, " ") + "."
	s.page.await("#socket, #http, #query", text, text, text)
}

// awaitKey waits until all lists have a token that was signed with the key.
func (s *site) awaitKey(kid string) {
	s.t.Helper()
	s.page.until("the lists use the key "+kid, fmt.Sprintf(`return Object.values(seen).every((list) => list.kid === %q)`, kid))
}

// awaitProviderDown waits until all lists have failed to get a token.
func (s *site) awaitProviderDown() {
	s.t.Helper()
	s.page.until("the lists need a token",
		`return [...document.querySelectorAll("p")].every((list) => list.textContent.includes("cannot get a token"))`)
}

// awaitStreams waits until the proxy has n WebSockets and streamed responses.
func (s *site) awaitStreams(n int) {
	s.t.Helper()
	testkit.Eventually(s.t, fmt.Sprint("the proxy has ", n, " streams"), func() error {
		text, err := s.get("/connections")
		if err == nil && !strings.Contains(text, fmt.Sprintf("Writing: %d ", n+1)) { // this request counts too
			err = errors.New(text)
		}
		return err
	})
}

func (s *site) seen() (lists map[string]listRecord) {
	s.t.Helper()
	if err := json.Unmarshal([]byte(s.page.eval("JSON.stringify(seen)")), &lists); err != nil || len(lists) != 3 {
		s.t.Fatal(lists, err)
	}
	return lists
}

// checkHistory checks that the lists have never ended or started again, and have shown only sets of characters that
// have existed, in the right order.
func (s *site) checkHistory() {
	s.t.Helper()
	for id, list := range s.seen() {
		if list.Mounts != 2 {
			s.t.Errorf("the %s list was mounted %d times; strict mode mounts it twice", id, list.Mounts)
		}
		remaining := s.history
		loaded := slices.IndexFunc(list.Shown, func(v view) bool { return v.State != "loading" })
		for _, v := range list.Shown[loaded:] {
			i := slices.Index(remaining, v.Names)
			if i < 0 || v.State != "live" && v.State != "reconnecting" {
				s.t.Fatalf("the %s list showed %v in\n%v\nThe characters were %q", id, v, list.Shown, s.history)
			}
			remaining = remaining[i:]
		}
	}
}
