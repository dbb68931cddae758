package accounts

import (
	"cmp"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"crypto/subtle"
	"encoding/base64"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"time"

	"golang.org/x/oauth2"
	"google.golang.org/grpc/codes"

	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	flowLifetime = 10 * time.Minute
	// maxFlowBytes leaves room for a name within the 4,096 bytes of a cookie.
	maxFlowBytes = 3800
)

// flow is the state of one visit to a provider. The client keeps it, encrypted, so any edge can finish it, and no other
// client can.
type flow struct {
	Provider, RedirectURI  string
	State, Nonce, Verifier string
	Expires                time.Time
	// Login is set if the user has authenticated in that login, and has asked to link the provider to its account.
	Login   string            `json:",omitempty"`
	Details map[string]string `json:",omitempty"`
}

// flowSealer encrypts flows with its first key, and decrypts them with any.
type flowSealer []cipher.AEAD

func newFlowSealer(keys [][]byte) (sealer flowSealer) {
	for _, key := range keys {
		block, _ := aes.NewCipher(deriveKey(key, "flows")) // neither fails for a key of this length
		aead, _ := cipher.NewGCMWithRandomNonce(block)
		sealer = append(sealer, aead)
	}
	return sealer
}

func (s flowSealer) seal(f *flow) (string, error) {
	plain, err := json.Marshal(f)
	sealed := s[0].Seal(nil, nil, plain, nil) //nolint:gosec // the cipher draws its own nonce
	return base64.RawURLEncoding.EncodeToString(sealed), err
}

// open returns nil unless token is a result of seal.
func (s flowSealer) open(token string) *flow {
	sealed, _ := base64.RawURLEncoding.DecodeString(token) // a part of it does not decrypt
	for _, aead := range s {
		f := &flow{}
		if plain, err := aead.Open(nil, nil, sealed, nil); err == nil && json.Unmarshal(plain, f) == nil {
			return f
		}
	}
	return nil
}

// callbackPath differs between providers, so that one cannot pass off another's answer as its own.
func callbackPath(provider string) string { return "/auth/providers/" + provider + "/callback" }

func (s *server) provider(name string) *provider {
	i := slices.IndexFunc(s.providers, func(p *provider) bool { return p.Name == name })
	if i < 0 {
		return nil
	}
	return s.providers[i]
}

func (s *server) startFlow(ctx context.Context, in *request) (*response, error) {
	p := s.provider(in.Provider)
	if p == nil {
		return nil, errInvalid("provider", "there is no such provider")
	}
	page, err := url.Parse(in.page)
	if err := cmp.Or(err, checkDetails(in.Details, in.Password)); err != nil {
		return nil, err
	}
	f := &flow{
		Provider: p.Name, RedirectURI: page.Scheme + "://" + page.Host + callbackPath(p.Name),
		State: rand.Text(), Nonce: rand.Text(), Verifier: oauth2.GenerateVerifier(),
		Expires: s.host.Now().Add(flowLifetime), Details: in.Details,
	}
	if in.Link {
		if _, err := s.change(ctx, in, &pb.ChangeInput{Change: &pb.ChangeInput_Check{Check: &pb.ChangeInput_Nothing{}}}); err != nil {
			return nil, err
		}
		f.Login = in.login().GetLogin()
	}
	token, err := s.flows.seal(f)
	if err != nil {
		return nil, err
	}
	if len(token) > maxFlowBytes {
		return nil, errInvalid("details", "with a provider, the details must have at most about 2,000 bytes")
	}
	reauthenticates := in.login() != nil && !in.Link
	target, err := p.loginURL(ctx, f, reauthenticates)
	if err != nil {
		return nil, s.providerError(ctx, p, err)
	}
	return &response{URL: target, FlowToken: token}, nil
}

// answer is what a provider has sent to the callback. Anyone can forge it.
type answer struct{ Provider, State, Code string }

// callback passes the provider's answer on to the page. Browsers send it none of our cookies, because the request comes
// from another site, so it can do nothing else.
func (s *server) callback(w http.ResponseWriter, r *http.Request) {
	query := r.URL.Query()
	text, _ := json.Marshal(answer{Provider: r.PathValue("provider"), State: query.Get("state"), Code: query.Get("code")})
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("Referrer-Policy", "no-referrer")
	w.Header().Set("Location", cmp.Or(s.cfg.LinkURL, "/")+"#provider="+base64.RawURLEncoding.EncodeToString(text))
	w.WriteHeader(http.StatusSeeOther)
}

// openFlow returns the client's flow and the provider's code, if the request's token answers that flow.
func (s *server) openFlow(in *request) (_ *flow, code string, _ error) {
	var a answer
	text, _ := base64.RawURLEncoding.DecodeString(in.Token) // a part of it is no JSON
	f := s.flows.open(in.FlowToken)
	isCurrent := f != nil && s.host.Now().Before(f.Expires) && s.provider(f.Provider) != nil
	// Without the state, an attacker could log the browser in to the attacker's account, or link it to the user's.
	if !isCurrent || json.Unmarshal(text, &a) != nil || a.Provider != f.Provider ||
		subtle.ConstantTimeCompare([]byte(a.State), []byte(f.State)) != 1 {
		return nil, "", newError(codes.PermissionDenied, pb.Outcome_INVALID_LINK.String(),
			"this login has taken too long, or has begun in another browser; try again", 0)
	}
	if f.Login != "" && f.Login != in.login().GetLogin() {
		return nil, "", newError(codes.PermissionDenied, pb.Outcome_INVALID_LINK.String(), "your login has changed; try again", 0)
	}
	if a.Code == "" {
		return nil, "", errProviderRefused()
	}
	return f, a.Code, nil
}

func (s *server) finishFlow(ctx context.Context, in *request) (*response, error) {
	f, code, err := s.openFlow(in)
	if err != nil {
		return nil, err
	}
	if err := s.failures.take(in.address); err != nil { // or anyone could make us flood the provider
		return nil, err
	}
	p := s.provider(f.Provider)
	input, err := p.redeem(ctx, f, code)
	if err != nil {
		return nil, s.providerError(ctx, p, err)
	}
	s.failures.refund(in.address)

	login, secret := newLoginOn(in.DeviceToken), rand.Text()
	if f.Login != "" {
		input.Token = in.login()
	} else {
		input.Login = login.hashes()
		input.Details = f.Details
		if s.mailer.check() == nil {
			input.Link = hashOf(secret)
		}
	}
	out, err := s.call(ctx, identityFunction, input)
	if err != nil {
		return nil, err
	}
	if out.GetLinked() {
		s.mailer.notify(ctx, MailProviderLinked, userOf(out.GetUser()), in.page)
	}
	if f.Login != "" {
		return &response{User: bodyOf(out.GetUser()), flowEnded: true}, nil
	}
	granted, err := s.welcome(ctx, in, login, out)
	if err != nil {
		return nil, err
	}
	granted.flowEnded = true
	if out.GetLinkStored() && s.mailer.admit(input.GetEmail()) == nil { // without the mail, the user can still enter the address
		granted.ConfirmationSent = s.mailConfirmation(ctx, in, out, input.GetEmail(), secret) == nil
	}
	return granted, nil
}

// providerError logs an error, which may be a fault in the configuration, and returns one that is fit for the user.
func (s *server) providerError(ctx context.Context, p *provider, err error) error {
	s.host.Logger.WarnContext(ctx, "accounts: a login with a provider has failed", "provider", p.Name, "error", err)
	if errors.Is(err, errBadGrant) {
		return errProviderRefused()
	}
	return txn.Errorf(errcode.Unavailable, "the provider %s cannot be reached", p.Name)
}

func errProviderRefused() error {
	return newError(codes.PermissionDenied, "PROVIDER_REFUSED", "the login was canceled or refused at the provider", 0)
}
