package accounts

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"runtime"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/mail"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// server is the part of the accounts that runs in one edge. Passwords and tokens never leave it, except for their client.
// docs/reference/accounts.md describes its routes.
type server struct {
	cfg       Config
	host      service.Host
	tokens    *accessTokens
	revoked   *revocations
	follower  *follower
	hashing   *hashQueue
	mailer    *mailer
	providers []*provider
	flows     flowSealer
	// project tells this application's cookies from those of others on a developer's machine.
	project string
	// resets has the requests for a reset that have been answered, but not yet looked at.
	resets chan resetRequest

	failures, signUps, mails *addressLimit
}

// open implements service.Definition.Open.
func open(host service.Host, cfg Config, application string, sender *mail.Sender) (service.Opened, error) {
	cfg = cfg.withDefaults()
	mailer := newMailer(host, sender, cfg.Send)
	keys, keysErr := readKeys(cfg.KeyFile, host.DevelopmentDir)
	providers, providersErr := openProviders(cfg.Providers)
	err := errors.Join(keysErr, providersErr, cfg.validate(host.DevelopmentDir != "", mailer.isConfigured()))
	if err != nil {
		return service.Opened{}, fmt.Errorf("accounts: %w", err)
	}
	hourly := rate{burst: cfg.SignUpsPerHour, every: time.Hour / time.Duration(cfg.SignUpsPerHour)}
	s := &server{
		cfg:       cfg,
		host:      host,
		revoked:   newRevocations(host.Now),
		hashing:   newHashQueue(runtime.GOMAXPROCS(0)),
		mailer:    mailer,
		providers: providers,
		flows:     newFlowSealer(keys),
		project:   hex.EncodeToString(deriveKey(keys[0], "names of cookies")[:4]),
		resets:    make(chan resetRequest, resetBacklog),
		failures:  newAddressLimit(failureRate(), host.Now),
		signUps:   newAddressLimit(hourly, host.Now),
		mails:     newAddressLimit(hourly, host.Now),
	}
	s.follower = newFollower(host, s.revoked)
	s.tokens = &accessTokens{
		keys: keys, now: host.Now, revoked: s.revoked,
		audience: strings.TrimSpace(application + " " + cfg.LinkURL), started: host.Now(),
	}
	return service.Opened{
		Tokens: &service.Tokens{Issuer: issuer, Prefix: accessPrefix(), Verify: s.tokens.verify},
		Run:    s.run,
		Ready:  s.follower.ready,
		Routes: s.routes(),
	}, nil
}

func (s *server) routes() []service.Route {
	return []service.Route{
		s.route("options", s.options),
		s.route("signup", s.signUp),
		s.route("login", s.logIn),
		s.route("refresh", s.refresh),
		s.route("logout", s.logOut),
		s.route("change-password", s.changePassword),
		s.route("change-email", s.changeEmail),
		s.route("change-name", s.changeName),
		s.route("delete-account", s.deleteAccount),
		s.route("send-confirmation", s.sendConfirmation),
		s.route("confirm", s.confirm),
		s.route("send-reset", s.sendReset),
		s.route("reset", s.reset),
		s.route("unlock", s.unlock),
		s.route("provider-start", s.startFlow),
		s.route("provider-finish", s.finishFlow),
		s.route("provider-unlink", s.unlinkProvider),
		{
			Pattern: "GET " + callbackPath("{provider}"), Public: true,
			Handler: func(txn.Runner) http.Handler { return http.HandlerFunc(s.callback) },
		},
	}
}

func (s *server) inDevelopment() bool { return s.host.DevelopmentDir != "" }

func (s *server) run(ctx context.Context) {
	var workers sync.WaitGroup
	defer workers.Wait()
	for range resetWorkers {
		workers.Go(func() { s.workOnResets(ctx) })
	}
	s.follower.run(ctx)
}

// call runs a function, and returns its refusal as an error.
func (s *server) call(ctx context.Context, function string, in proto.Message) (*pb.Outcome, error) {
	out, err := txn.Do(ctx, s.host.Runner, stepOf(function, in))
	if err != nil {
		return nil, err
	}
	s.revoked.add(out.GetEnded()) // this edge need not wait for its next poll
	return out, errorOf(out)
}

// newLogin holds the secrets of a login that is about to begin.
type newLogin struct {
	refresh refreshToken
	device  string
}

// newLoginOn returns a login for the device that has the given token or, if that is empty, for a new one.
func newLoginOn(device string) newLogin {
	return newLogin{refresh: newRefreshToken(), device: cmp.Or(device, rand.Text())}
}

func (l newLogin) hashes() *pb.NewLogin {
	return &pb.NewLogin{Id: l.refresh.login(), Refresh: hashOf(l.refresh.secret), Device: hashOf(l.device)}
}

// welcome returns the response for a login that has begun, and ends the one that its client had before.
func (s *server) welcome(ctx context.Context, in *request, l newLogin, out *pb.Outcome) (*response, error) {
	if old := in.login(); old != nil {
		// A stale cookie must not block a login. If this fails, the old login ends when it has been idle for long enough.
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_, _ = s.call(ctx, logOutFunction, &pb.LogOutInput{Token: old})
	}
	l.refresh.account = keyOf(out.GetUser().GetId())
	granted, err := s.grant(l.refresh, out)
	if err != nil {
		return nil, err
	}
	granted.RefreshToken = l.refresh.text()
	granted.DeviceToken = l.device
	if out.GetDisplaced() {
		granted.Notice = "NEW_ACCOUNT"
		s.mailer.notify(ctx, MailNewAccount, userOf(out.GetUser()), in.page)
	}
	return granted, nil
}

// grant returns a response with an access token.
func (s *server) grant(t refreshToken, out *pb.Outcome) (*response, error) {
	expires := out.GetAccessExpires().AsTime().Truncate(time.Second) //nolint:forbidigo // a token must not outlive its record
	access, err := s.tokens.issue(t.account, t.login(), expires)
	if err != nil {
		return nil, err
	}
	return &response{User: bodyOf(out.GetUser()), AccessToken: access, ExpiresIn: int(expires.Sub(s.host.Now()).Seconds())}, nil
}
