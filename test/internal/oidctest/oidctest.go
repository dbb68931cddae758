// Package oidctest runs a real OpenID provider on loopback: that of github.com/zitadel/oidc, with its example storage
// and its login form, which has the fields #username and #password.
package oidctest

import (
	"context"
	"crypto/rand"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/zitadel/oidc/v3/example/server/exampleop"
	"github.com/zitadel/oidc/v3/example/server/storage"
	"github.com/zitadel/oidc/v3/pkg/op"
)

// Password is the password of every user.
const Password = "a password at the provider"

// User is a user of the provider.
type User struct {
	Subject, Username, Email string
	EmailVerified            bool
}

// Provider is a running provider with one client. It is safe for concurrent use.
type Provider struct {
	Issuer, ClientID string
	// SecretFile is the path of a file with the client's secret.
	SecretFile string

	secret string
	server *httptest.Server

	mu        sync.Mutex
	users     []User
	redirects []string
}

// Start runs a provider until the test ends.
func Start(t testing.TB) *Provider {
	t.Helper()
	p := &Provider{
		ClientID: "application", SecretFile: filepath.Join(t.TempDir(), "client.secret"),
		secret: rand.Text(), server: httptest.NewUnstartedServer(nil),
	}
	if err := os.WriteFile(p.SecretFile, []byte(p.secret+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	p.Issuer = "http://" + p.server.Listener.Addr().String() + "/"
	clients := map[string]*storage.Client{p.ClientID: storage.WebClient(p.ClientID, p.secret)}
	p.server.Config.Handler = exampleop.SetupServer(p.Issuer, store{storage.NewStorageWithClients(users{p}, clients), p}, nil, false)
	p.server.Start()
	t.Cleanup(p.Stop)
	return p
}

// Stop makes the provider unreachable.
func (p *Provider) Stop() { p.server.Close() }

// Allow registers a redirect URI.
func (p *Provider) Allow(redirectURI string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.redirects = append(p.redirects, redirectURI)
}

// AddUser adds a user, or replaces the one with the same subject.
func (p *Provider) AddUser(u User) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.users = append([]User{u}, p.users...)
}

// LogIn does what a browser and its user do at loginURL. It returns the URL to which the provider then redirects,
// without opening it.
func (p *Provider) LogIn(t testing.TB, loginURL, username string) string {
	t.Helper()
	web := &http.Client{
		Transport:     p.server.Client().Transport,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	next := func(response *http.Response, err error) *url.URL {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = response.Body.Close() }()
		location, err := response.Location()
		if err != nil {
			t.Fatalf("%s: %s, and no redirect", response.Request.URL, response.Status)
		}
		return location
	}
	if !strings.HasPrefix(loginURL, p.Issuer) {
		t.Fatalf("%s is not at the provider %s", loginURL, p.Issuer)
	}
	form := next(web.Get(loginURL)) //nolint:bodyclose // next closes it
	filled := url.Values{"id": {form.Query().Get("authRequestID")}, "username": {username}, "password": {Password}}
	done := next(web.PostForm(p.Issuer+"login/username", filled)) //nolint:bodyclose // likewise
	return next(web.Get(done.String())).String()                  //nolint:bodyclose // likewise
}

// store lets a test register a redirect URI after the start, when it knows the application's port.
type store struct {
	*storage.Storage
	p *Provider
}

func (s store) GetClientByClientID(ctx context.Context, id string) (op.Client, error) {
	if id != s.p.ClientID {
		return s.Storage.GetClientByClientID(ctx, id)
	}
	s.p.mu.Lock()
	defer s.p.mu.Unlock()
	return storage.WebClient(id, s.p.secret, s.p.redirects...), nil
}

// users implements storage.UserStore.
type users struct{ p *Provider }

func (users) ExampleClientID() string { return storage.ServiceUserID }

func (s users) GetUserByID(id string) *storage.User {
	return s.find(func(u User) bool { return u.Subject == id })
}

func (s users) GetUserByUsername(name string) *storage.User {
	return s.find(func(u User) bool { return u.Username == name })
}

func (s users) find(matches func(User) bool) *storage.User {
	s.p.mu.Lock()
	defer s.p.mu.Unlock()
	for _, u := range s.p.users {
		if matches(u) {
			return &storage.User{ID: u.Subject, Username: u.Username, Password: Password, Email: u.Email, EmailVerified: u.EmailVerified}
		}
	}
	return nil
}
