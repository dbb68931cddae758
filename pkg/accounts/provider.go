package accounts

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"

	"github.com/rocketcycle/rocketcycle/pkg/accounts/internal/address"
	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
)

const (
	googleIssuer    = "https://accounts.google.com"
	providerTimeout = 10 * time.Second
)

var providerForm = regexp.MustCompile(`^[a-z0-9-]{1,32}$`)

// Provider is an OpenID Connect provider with which users can log in. Register the redirect URI
// https://HOST/auth/providers/NAME/callback there, with the host of Config.LinkURL.
type Provider struct {
	// Name identifies the provider in routes. It consists of lower-case letters, digits and hyphens.
	Name string
	// Title is what a page calls the provider. The default is Name.
	Title string
	// Issuer is the provider's URL, exactly as in its ID tokens. Users are identified by it and by their subject.
	Issuer string
	// ClientID is the id that the provider has given the application.
	ClientID string
	// ClientSecretFile is the path of a file with that client's secret, which edges read at startup.
	ClientSecretFile string
	// Authoritative lists the domains for which the provider's claim email_verified is as good as a mailed link, or "*"
	// for all. The provider can then log in to every account with a confirmed address there. Name only domains whose
	// mailboxes it controls.
	Authoritative []string
}

// Google returns the provider "google". It is authoritative for Gmail, and for its users in Google Workspace.
func Google(clientID, clientSecretFile string) Provider {
	return Provider{
		Name: "google", Title: "Google", Issuer: googleIssuer, ClientID: clientID, ClientSecretFile: clientSecretFile,
		Authoritative: []string{"gmail.com", "googlemail.com"},
	}
}

func providersFromEnv() (providers []Provider) {
	if id := os.Getenv("GOOGLE_CLIENT_ID"); id != "" {
		providers = append(providers, Google(id, os.Getenv("GOOGLE_CLIENT_SECRET_FILE")))
	}
	if issuer, id := os.Getenv("OIDC_ISSUER"), os.Getenv("OIDC_CLIENT_ID"); issuer != "" || id != "" {
		providers = append(providers, Provider{
			Name: "oidc", Title: cmp.Or(os.Getenv("OIDC_TITLE"), "single sign-on"), Issuer: issuer,
			ClientID: id, ClientSecretFile: os.Getenv("OIDC_CLIENT_SECRET_FILE"),
			Authoritative: strings.Fields(strings.ReplaceAll(os.Getenv("OIDC_AUTHORITATIVE"), ",", " ")),
		})
	}
	return providers
}

// provider is an edge's client of a Provider. It is safe for concurrent use.
type provider struct {
	Provider
	secret string
	web    *http.Client
	// discovered is nil until the first login. An edge must start, and accept passwords, while a provider is down.
	discovered atomic.Pointer[oidc.Provider]
}

func openProviders(all []Provider) (opened []*provider, _ error) {
	for i, cfg := range all {
		if slices.ContainsFunc(all[:i], func(other Provider) bool { return other.Name == cfg.Name }) {
			return nil, fmt.Errorf("two providers have the name %q", cfg.Name)
		}
		p, err := openProvider(cfg)
		if err != nil {
			return nil, fmt.Errorf("provider %q: %w", cfg.Name, err)
		}
		opened = append(opened, p)
	}
	return opened, nil
}

func openProvider(cfg Provider) (*provider, error) {
	switch {
	case !providerForm.MatchString(cfg.Name):
		return nil, errors.New("its name must have 1 to 32 lower-case letters, digits or hyphens")
	case !isSecure(cfg.Issuer):
		return nil, fmt.Errorf("its issuer is %q, but must be an https URL", cfg.Issuer)
	case cfg.ClientID == "" || cfg.ClientSecretFile == "":
		return nil, errors.New("it needs a client id, and a file with the client's secret")
	}
	text, err := os.ReadFile(cfg.ClientSecretFile)
	if err != nil {
		return nil, fmt.Errorf("reading the client's secret: %w", err)
	}
	secret := strings.TrimSpace(strings.TrimPrefix(string(text), "\ufeff"))
	if secret == "" || strings.ContainsAny(secret, "\x00\r\n") || strings.HasPrefix(secret, `{"`) {
		return nil, fmt.Errorf("%s must have the client's secret in UTF-8, and nothing else", cfg.ClientSecretFile)
	}
	cfg.Title = cmp.Or(cfg.Title, cfg.Name)
	return &provider{Provider: cfg, secret: secret, web: &http.Client{Timeout: providerTimeout}}, nil
}

func isSecure(text string) bool {
	u, err := url.Parse(text)
	return err == nil && u.Host != "" && (u.Scheme == "https" || u.Scheme == "http" && isLoopback(u.Hostname()))
}

func (p *provider) discover(ctx context.Context) (*oidc.Provider, error) {
	if known := p.discovered.Load(); known != nil {
		return known, nil
	}
	found, err := oidc.NewProvider(oidc.ClientContext(ctx, p.web), p.Issuer)
	if err != nil {
		return nil, err
	}
	// The page goes to the first, which must not be a script, and the second gets the client's secret.
	if e := found.Endpoint(); !isSecure(e.AuthURL) || !isSecure(e.TokenURL) {
		return nil, fmt.Errorf("the endpoints %q and %q must be https URLs", e.AuthURL, e.TokenURL)
	}
	p.discovered.Store(found)
	return found, nil
}

func (p *provider) client(remote *oidc.Provider, f *flow) *oauth2.Config {
	return &oauth2.Config{
		ClientID: p.ClientID, ClientSecret: p.secret, Endpoint: remote.Endpoint(), RedirectURL: f.RedirectURI,
		Scopes: []string{oidc.ScopeOpenID, oidc.ScopeEmail},
	}
}

// loginURL returns the provider's page for a flow. With fresh, a session that the user has there does not suffice.
func (p *provider) loginURL(ctx context.Context, f *flow, fresh bool) (string, error) {
	remote, err := p.discover(ctx)
	if err != nil {
		return "", err
	}
	options := []oauth2.AuthCodeOption{oidc.Nonce(f.Nonce), oauth2.S256ChallengeOption(f.Verifier)}
	if fresh {
		options = append(options, oauth2.SetAuthURLParam("max_age", "60"))
	}
	return p.client(remote, f).AuthCodeURL(f.State, options...), nil
}

// errBadGrant marks the errors of redeem that another attempt with the same code could not avoid.
var errBadGrant = errors.New("the provider has not vouched for a user")

// claims has the optional claims of an ID token.
type claims struct {
	Email string `json:"email"`
	// EmailVerified is a string at some providers.
	EmailVerified   any     `json:"email_verified"`
	HostedDomain    string  `json:"hd"`
	AuthorizedParty string  `json:"azp"`
	AuthTime        float64 `json:"auth_time"`
}

// redeem exchanges a code for what the provider knows about its user.
func (p *provider) redeem(ctx context.Context, f *flow, code string) (*pb.IdentityInput, error) {
	remote, err := p.discover(ctx)
	if err != nil {
		return nil, err
	}
	ctx = oidc.ClientContext(ctx, p.web)
	tokens, err := p.client(remote, f).Exchange(ctx, code, oauth2.VerifierOption(f.Verifier))
	if refused, ok := errors.AsType[*oauth2.RetrieveError](err); ok {
		err = fmt.Errorf("its token endpoint has answered %d %q", refused.Response.StatusCode, refused.ErrorCode) // the body may quote us
		if refused.Response.StatusCode < http.StatusInternalServerError {
			err = fmt.Errorf("%w: %w", errBadGrant, err)
		}
	}
	if err != nil {
		return nil, err
	}
	raw, _ := tokens.Extra("id_token").(string)
	id, c, err := p.verify(ctx, remote, raw, f.Nonce)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errBadGrant, err)
	}
	if c.Email == "" && remote.UserInfoEndpoint() != "" { // the standard lets a provider tell the address only there
		info, err := remote.UserInfo(ctx, oauth2.StaticTokenSource(tokens))
		if err != nil { // going on without the address could give an existing user a second account
			return nil, fmt.Errorf("asking for the user's address: %w", err)
		}
		if info.Subject != id.Subject {
			return nil, fmt.Errorf("%w: its user info is about another subject", errBadGrant)
		}
		c.Email = info.Email
		c.EmailVerified = info.EmailVerified
	}
	return p.inputOf(id.Subject, c), nil
}

func (p *provider) verify(ctx context.Context, remote *oidc.Provider, raw, nonce string) (_ *oidc.IDToken, c claims, _ error) {
	id, err := remote.Verifier(&oidc.Config{ClientID: p.ClientID}).Verify(ctx, raw)
	if err != nil {
		return nil, c, err
	}
	if err := id.Claims(&c); err != nil {
		return nil, c, err
	}
	switch {
	case id.Nonce != nonce:
		return nil, c, errors.New("the ID token belongs to another login")
	case c.AuthorizedParty != "" && c.AuthorizedParty != p.ClientID:
		return nil, c, errors.New("the ID token was issued to another client")
	case id.Subject == "" || !isPlain(id.Subject):
		return nil, c, errors.New("the ID token has no valid subject")
	}
	return id, c, nil
}

func (p *provider) inputOf(subject string, c claims) *pb.IdentityInput {
	in := &pb.IdentityInput{Identity: &pb.Identity{Provider: p.Name, Issuer: p.Issuer, Subject: subject}}
	if c.AuthTime > 0 {
		in.AgeSeconds = max(0, time.Now().Unix()-int64(c.AuthTime))
	}
	email, err := newEmail("email", c.Email)
	if isVerified := c.EmailVerified == true || c.EmailVerified == "true"; err != nil || !isVerified {
		return in
	}
	in.Email = email
	covers := func(domain string) bool {
		return domain == "*" || address.Key("@"+domain) == address.Key("@"+address.Domain(email))
	}
	// Google sets "hd" only for the users of an organization whose domains it hosts.
	in.Authoritative = slices.ContainsFunc(p.Authoritative, covers) || p.Issuer == googleIssuer && c.HostedDomain != ""
	return in
}
