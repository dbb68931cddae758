package access

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/accounts"
	"github.com/rocketcycle/rocketcycle/pkg/accounts/accountstest"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/test/internal/oidctest"
)

// providerSite is an application with two providers. "work" is authoritative for work.example, and "social" for nothing.
type providerSite struct {
	*platformtest.Platform
	clock     *platformtest.Clock
	providers map[string]*oidctest.Provider
	// mails has the latest mail of each kind to each address, and details what OnSignUp has got for each user.
	mails, details sync.Map
}

func startProviderSite(t *testing.T) *providerSite {
	t.Helper()
	s := &providerSite{clock: platformtest.NewClock(time.Time{}), providers: map[string]*oidctest.Provider{}}
	cfg := accounts.Config{
		Send: func(_ context.Context, m accounts.Mail) error {
			s.mails.Store(m.To.Email+" "+string(m.Kind), m)
			return nil
		},
		OnSignUp: func(_ txn.Tx, user accounts.User, details map[string]string) error {
			s.details.Store(user.ID, details["plan"])
			return nil
		},
	}
	for name, domains := range map[string][]string{"work": {"work.example"}, "social": nil} {
		op := oidctest.Start(t)
		s.providers[name] = op
		cfg.Providers = append(cfg.Providers, accounts.Provider{
			Name: name, Issuer: op.Issuer, ClientID: op.ClientID, ClientSecretFile: op.SecretFile, Authoritative: domains,
		})
	}
	app := platform.Application{Name: "site"}
	accounts.Add(&app, cfg)
	s.Platform = platformtest.Start(t, platformtest.Config{Application: app, Clock: s.clock, Partitions: 1, RequireCredentials: true})
	for name, op := range s.providers {
		op.Allow(s.HTTP() + "/auth/providers/" + name + "/callback")
	}
	return s
}

// add gives a provider a user who claims to have verified an address.
func (s *providerSite) add(provider, username, email string) {
	s.providers[provider].AddUser(oidctest.User{Subject: username, Username: username, Email: email, EmailVerified: true})
}

// token waits for a mail, and returns the token of its link, if it has one.
func (s *providerSite) token(t *testing.T, address string, kind accounts.MailKind) (token string) {
	t.Helper()
	testkit.Until(t, address+" gets a mail of the kind "+string(kind), func() bool {
		m, ok := s.mails.LoadAndDelete(address + " " + string(kind))
		if ok {
			_, token, _ = strings.Cut(m.(accounts.Mail).Link, "=")
		}
		return ok
	})
	return token
}

// staff sends a request as an admin.
func (s *providerSite) staff(t *testing.T, path string, body siteForm) {
	t.Helper()
	request := must(http.NewRequestWithContext(t.Context(), http.MethodPost, s.HTTP()+path, bytes.NewReader(must(json.Marshal(body)))))
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("Authorization", "Bearer "+s.Token(auth.Principal{Name: "root", Role: auth.Admin}))
	response := must(s.visitor(t).web.Do(request)) //nolint:bodyclose // the next line closes it
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		t.Fatalf("%s: %s %s", path, response.Status, must(io.ReadAll(response.Body)))
	}
}

// siteVisitor is a browser with its own cookies.
type siteVisitor struct {
	t    *testing.T
	site *providerSite
	web  *http.Client
}

type siteReply struct {
	User  accounts.User `json:"user"`
	URL   string        `json:"url"`
	Token string        `json:"access_token"`
}

type siteForm = map[string]any

func (s *providerSite) visitor(t *testing.T) siteVisitor {
	return siteVisitor{t, s, &http.Client{
		Jar: must(cookiejar.New(nil)), Transport: &http.Transport{DisableKeepAlives: true},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
}

// post fails the test unless the response has a status, and contains the given texts.
func (v siteVisitor) post(route string, body siteForm, status int, texts ...string) (r siteReply) {
	v.t.Helper()
	body["cookies"] = true
	encoded := bytes.NewReader(must(json.Marshal(body)))
	response := must(v.web.Post(v.site.HTTP()+"/auth/"+route, "application/json", encoded)) //nolint:bodyclose // the next line closes it
	defer response.Body.Close()
	text := must(io.ReadAll(response.Body))
	for _, want := range append(texts, "") {
		if response.StatusCode != status || !bytes.Contains(text, []byte(want)) {
			v.t.Fatalf("%s: got %d %s, want %d %s", route, response.StatusCode, text, status, want)
		}
	}
	_ = json.Unmarshal(text, &r)
	return r
}

// atProvider starts a flow, logs in at its provider, and returns the URL to which that redirects.
func (v siteVisitor) atProvider(start siteForm, username string) *url.URL {
	v.t.Helper()
	target := v.post("provider-start", start, http.StatusOK, "code_challenge_method=S256").URL
	return must(url.Parse(v.site.providers[start["provider"].(string)].LogIn(v.t, target, username)))
}

// finish opens a callback, and passes its token on as the page does.
func (v siteVisitor) finish(callback *url.URL, status int, texts ...string) siteReply {
	v.t.Helper()
	response := must(v.web.Get(callback.String())) //nolint:bodyclose // the next line closes it
	defer response.Body.Close()
	token, ok := strings.CutPrefix(response.Header.Get("Location"), "/#provider=")
	if !ok {
		v.t.Fatalf("the callback has answered %s, %v", response.Status, response.Header)
	}
	return v.post("provider-finish", siteForm{"token": token}, status, texts...)
}

func (v siteVisitor) logIn(provider, username string, status int, texts ...string) siteReply {
	v.t.Helper()
	return v.finish(v.atProvider(siteForm{"provider": provider}, username), status, texts...)
}

// The cases share a platform, and each has its own users.
func TestAccountsWithProviders(t *testing.T) {
	s := startProviderSite(t)
	t.Run("NewUser", s.testNewUser)
	t.Run("ClaimedAddress", s.testClaimedAddress)
	t.Run("LinkOnRequest", s.testLinkOnRequest)
	t.Run("FlowBelongsToItsBrowser", s.testFlowBelongsToItsBrowser)
	t.Run("FreshAuthentication", s.testFreshAuthentication)
	t.Run("ProviderIsDown", s.testProviderIsDown) // last
	s.Verify()
}

func (s *providerSite) testNewUser(t *testing.T) {
	v := s.visitor(t)
	v.post("options", siteForm{}, http.StatusOK, `"name":"work"`, `"names_only":false`)
	s.add("work", "ann", "ann@work.example")
	first := v.finish(v.atProvider(siteForm{"provider": "work", "details": siteForm{"plan": "gold"}}, "ann"), http.StatusOK,
		`"email":"ann@work.example"`, `"email_confirmed":true`, `"has_password":false`, `"providers":["work"]`)
	if plan, _ := s.details.Load(first.User.ID); plan != "gold" || first.Token == "" {
		t.Errorf("OnSignUp has got %v, and the token is %q", plan, first.Token)
	}
	v.post("refresh", siteForm{}, http.StatusOK, first.User.ID)
	v.post("login", siteForm{"email": "ann@work.example", "password": "any password"}, http.StatusForbidden)

	s.add("work", "ann", "married@work.example") // the subject counts, and not the address
	s.visitor(t).logIn("work", "ann", http.StatusOK, first.User.ID)
	s.add("social", "ann", "")
	if other := s.visitor(t).logIn("social", "ann", http.StatusOK); other.User.ID == first.User.ID {
		t.Error("the same subject at another issuer is the same user")
	}

	s.staff(t, "/rkcy.accounts.v1.AccountService/Disable", siteForm{"id": first.User.ID})
	v.logIn("work", "ann", http.StatusForbidden, "ACCOUNT_DISABLED")
}

func (s *providerSite) testClaimedAddress(t *testing.T) {
	bob := accountstest.SignUp(t, s.Platform, accountstest.Form{Email: "bob@work.example"})
	accountstest.SignUp(t, s.Platform, accountstest.Form{Email: "bob@home.example"})
	s.add("social", "eve", "bob@work.example")
	s.visitor(t).logIn("social", "eve", http.StatusConflict, `"field":"email"`)
	s.add("work", "eve", "bob@home.example")
	s.visitor(t).logIn("work", "eve", http.StatusConflict, `"field":"email"`)
	s.providers["work"].AddUser(oidctest.User{Subject: "unverified", Username: "unverified", Email: "bob@work.example"})
	s.visitor(t).logIn("work", "unverified", http.StatusOK, `"email":""`)

	s.add("work", "bob", "Bob@work.example")
	s.visitor(t).logIn("work", "bob", http.StatusOK, bob.User.ID, `"has_password":true`)
	s.token(t, "bob@work.example", accounts.MailProviderLinked)

	// Whoever has this account's password may not be the owner of its address.
	s.staff(t, "/v1/platform/instances:create", siteForm{
		"concern": "user_account", "reason": "an import",
		"values": siteForm{"id": "unconfirmed", "email": "old@work.example", "password_hash": "$2a$05$" + strings.Repeat("C", 53)},
	})
	s.add("work", "old", "old@work.example")
	s.visitor(t).logIn("work", "old", http.StatusConflict, `"field":"email"`)

	// A claim to a free address reserves nothing, until its link is opened.
	v := s.visitor(t)
	s.add("social", "carol", "carol@home.example")
	v.logIn("social", "carol", http.StatusOK, `"email":""`, `"confirmation_sent":true`)
	click := siteForm{"token": s.token(t, "carol@home.example", accounts.MailConfirm)}
	s.visitor(t).post("confirm", click, http.StatusUnauthorized)
	v.post("confirm", click, http.StatusOK, `"email":"carol@home.example"`, `"email_confirmed":true`)
}

func (s *providerSite) testLinkOnRequest(t *testing.T) {
	const address = "dan@home.example"
	dan, v := accountstest.SignUp(t, s.Platform, accountstest.Form{Email: address}), s.visitor(t)
	link := siteForm{"provider": "social", "link": true, "password": accountstest.Password}
	v.post("provider-start", link, http.StatusUnauthorized)
	logIn := siteForm{"email": address, "password": accountstest.Password}
	v.post("login", logIn, http.StatusOK)
	v.post("provider-start", siteForm{"provider": "social", "link": true}, http.StatusForbidden, "PASSWORD_REQUIRED")
	v.post("provider-start", siteForm{"provider": "social", "link": true, "password": "a guess"}, http.StatusForbidden)

	s.add("social", "dan", "")
	callback := v.atProvider(link, "dan")
	v.post("login", logIn, http.StatusOK) // the proof belongs to the earlier login
	v.finish(callback, http.StatusForbidden, "your login has changed")
	v.finish(v.atProvider(link, "dan"), http.StatusOK, `"providers":["social"]`)
	s.token(t, address, accounts.MailProviderLinked)
	s.visitor(t).logIn("social", "dan", http.StatusOK, dan.User.ID)

	s.add("social", "someone", "")
	s.visitor(t).logIn("social", "someone", http.StatusOK)
	v.finish(v.atProvider(link, "someone"), http.StatusConflict, `"field":"provider"`)

	v.post("provider-unlink", siteForm{"provider": "social", "password": accountstest.Password}, http.StatusOK, `"providers":[]`)
	v.finish(v.atProvider(link, "dan"), http.StatusOK, `"providers":["social"]`)
	// Whoever has linked it may have stolen the password.
	v.post("send-reset", siteForm{"email": address}, http.StatusOK)
	reset := siteForm{"token": s.token(t, address, accounts.MailReset), "new_password": "another long password"}
	v.post("reset", reset, http.StatusOK, `"providers":[]`)
	if thief := s.visitor(t).logIn("social", "dan", http.StatusOK); thief.User.ID == dan.User.ID {
		t.Error("after a reset, the provider still leads to the account")
	}
}

func (s *providerSite) testFlowBelongsToItsBrowser(t *testing.T) {
	s.add("social", "first", "")
	start := siteForm{"provider": "social"}
	first, second := s.visitor(t), s.visitor(t)
	foreign := first.atProvider(start, "first")
	second.finish(foreign, http.StatusForbidden, "INVALID_LINK")
	own := second.atProvider(start, "first")
	second.finish(foreign, http.StatusForbidden, "INVALID_LINK")

	changed := func(path, code string) *url.URL {
		u := *own
		u.Path = path
		u.RawQuery = url.Values{"state": {own.Query().Get("state")}, "code": {code}}.Encode()
		return &u
	}
	second.finish(changed("/auth/providers/work/callback", own.Query().Get("code")), http.StatusForbidden, "INVALID_LINK")
	second.finish(changed(own.Path, ""), http.StatusForbidden, "PROVIDER_REFUSED")                          // the user has canceled
	second.finish(changed(own.Path, foreign.Query().Get("code")), http.StatusForbidden, "PROVIDER_REFUSED") // PKCE
	second.finish(own, http.StatusOK)
	second.finish(own, http.StatusForbidden, "INVALID_LINK")

	// The provider signs an ID token for another login.
	target := strings.Replace(first.post("provider-start", start, http.StatusOK).URL, "nonce=", "nonce=other", 1)
	first.finish(must(url.Parse(s.providers["social"].LogIn(t, target, "first"))), http.StatusForbidden, "PROVIDER_REFUSED")

	late := first.atProvider(start, "first")
	s.clock.Advance(10 * time.Minute)
	first.finish(late, http.StatusForbidden, "too long")
}

func (s *providerSite) testFreshAuthentication(t *testing.T) {
	v := s.visitor(t)
	s.add("work", "fay", "fay@work.example")
	fay := v.logIn("work", "fay", http.StatusOK)
	v.post("provider-unlink", siteForm{"provider": "work"}, http.StatusBadRequest, "could not log in")
	s.clock.Advance(6 * time.Minute)
	v.post("refresh", siteForm{}, http.StatusOK)
	v.post("delete-account", siteForm{}, http.StatusForbidden, "REAUTHENTICATE")
	v.post("change-password", siteForm{"new_password": accountstest.Password}, http.StatusForbidden, "REAUTHENTICATE")
	v.post("provider-start", siteForm{"provider": "work"}, http.StatusOK, "max_age=60")
	v.logIn("work", "fay", http.StatusOK)
	v.post("change-password", siteForm{"new_password": accountstest.Password}, http.StatusOK, `"has_password":true`)
	v.post("delete-account", siteForm{"password": accountstest.Password}, http.StatusOK)
	if again := v.logIn("work", "fay", http.StatusOK); again.User.ID == fay.User.ID {
		t.Error("the deleted account is back")
	}
}

func (s *providerSite) testProviderIsDown(t *testing.T) {
	v := s.visitor(t)
	s.add("social", "gil", "")
	callback := v.atProvider(siteForm{"provider": "social"}, "gil")
	s.providers["social"].Stop()
	v.finish(callback, http.StatusServiceUnavailable)
}
