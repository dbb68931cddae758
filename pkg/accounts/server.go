package accounts

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/url"
	"runtime"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// server is the part of the accounts that runs in one edge. Passwords and tokens never leave it, except for their client.
type server struct {
	host     service.Host
	tokens   *accessTokens
	revoked  *revocations
	follower *follower
	hashing  *hashQueue
	mailer   *mailer

	failures, signUps, mails *addressLimit
}

// open implements service.Definition.Open.
func (c Config) open(host service.Host) (service.Opened, error) {
	if host.DevelopmentDir != "" {
		c.LinkURL = cmp.Or(c.LinkURL, "http://localhost:11370/")
	}
	keys, err := readKeys(c.KeyFile, host.DevelopmentDir)
	if err = errors.Join(err, c.validate()); err != nil {
		return service.Opened{}, fmt.Errorf("accounts: %w", err)
	}
	perHour := cmp.Or(c.SignUpsPerHour, 100)
	hourly := rate{burst: perHour, every: time.Hour / time.Duration(perHour)}
	s := &server{
		host:     host,
		revoked:  newRevocations(host.Now),
		hashing:  newHashQueue(runtime.GOMAXPROCS(0)),
		mailer:   newMailer(host, c),
		failures: newAddressLimit(failureRate(), host.Now),
		signUps:  newAddressLimit(hourly, host.Now),
		mails:    newAddressLimit(hourly, host.Now),
	}
	s.follower = newFollower(host, s.revoked)
	s.tokens = &accessTokens{keys: keys, now: host.Now, revoked: s.revoked}
	return service.Opened{
		Tokens: &service.Tokens{Issuer: issuer, Prefix: accessPrefix(), Verify: s.tokens.verify},
		Run:    s.run,
		Ready:  s.follower.ready,
		Routes: []service.Route{
			s.route("signup", s.signUp),
			s.route("login", s.logIn),
			s.route("refresh", s.refresh),
			s.route("logout", s.logOut),
			s.route("change-password", s.changePassword),
			s.route("delete-account", s.deleteAccount),
			s.route("send-confirmation", s.sendConfirmation),
			s.route("confirm", s.confirm),
			s.route("send-reset", s.sendReset),
			s.route("reset", s.reset),
		},
	}, nil
}

func (c Config) validate() error {
	if c.SignUpsPerHour < 0 {
		return errors.New("SignUpsPerHour must not be negative")
	}
	if c.Send == nil {
		return nil
	}
	// The address never comes from a request, whose Host header could send a victim's link to the attacker.
	if u, err := url.Parse(c.LinkURL); err != nil || u.Scheme == "" || u.Host == "" || strings.Contains(c.LinkURL, "#") {
		return fmt.Errorf("LinkURL is %q, but Send needs the absolute address of the page that handles links, without a #", c.LinkURL)
	}
	return nil
}

func (s *server) run(ctx context.Context) {
	var workers sync.WaitGroup
	defer workers.Wait()
	for range mailWorkers {
		workers.Go(func() { s.mailer.work(ctx) })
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
	if old, ok := parseRefreshToken(in.RefreshToken); ok {
		// A stale cookie must not block a login. If this fails, the old login ends when it has been idle for long enough.
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_, _ = s.call(ctx, logOutFunction, &pb.LogOutInput{Token: old.presented()})
	}
	l.refresh.account = keyOf(out.GetUser().GetId())
	granted, err := s.grant(l.refresh, out)
	if err != nil {
		return nil, err
	}
	granted.RefreshToken = l.refresh.text()
	granted.DeviceToken = l.device
	return granted, nil
}

// grant returns a response with an access token.
func (s *server) grant(t refreshToken, out *pb.Outcome) (*response, error) {
	expires := out.GetAccessExpires().AsTime().Truncate(time.Second) //nolint:forbidigo // a token must not outlive its record
	access, err := s.tokens.issue(t.account, t.login(), expires)
	if err != nil {
		return nil, err
	}
	return &response{User: new(userOf(out.GetUser())), AccessToken: access, ExpiresIn: int(expires.Sub(s.host.Now()).Seconds())}, nil
}
