package kafka

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
)

// RemoveMember removes a member from a consumer group, as if its session had expired. It succeeds if the member has
// already gone. The id is a GroupMember.ID. The brokers never reuse one, so a late call cannot affect a member that has
// joined again. The caller needs the permission to read the group.
//
// librdkafka cannot send LeaveGroup for another member, so this request uses franz-go, which ignores Config.Extra.
func RemoveMember(ctx context.Context, cfg Config, group, id string) error {
	cfg = cfg.WithDefaults()
	err := cfg.leaveGroup(ctx, group, id)
	if errors.Is(err, kerr.SaslAuthenticationFailed) && cfg.Security.Mechanism == mechanismOAuth {
		// The other clients keep their connections, so this one may be the first to learn that the token is invalid.
		cfg.Security.Tokens.reject()
		for ctx.Err() == nil && !time.Now().Before(cfg.Security.Tokens.load().due) {
			_ = cfg.Security.Tokens.refresh(ctx, cfg.Security.fetchToken) // after a failure, the brokers reject the old token again
		}
		err = cfg.leaveGroup(ctx, group, id)
	}
	if err != nil && !errors.Is(err, kerr.UnknownMemberID) {
		return fmt.Errorf("kafka: remove a member of group %s: %w", group, err)
	}
	return nil
}

// CanRemoveMembers reports whether RemoveMember has all the settings that a connection needs.
func (c Config) CanRemoveMembers() bool {
	for name := range c.Extra {
		if name == "security.protocol" || strings.Contains(name, "sasl.") || strings.Contains(name, "ssl.") {
			return false
		}
	}
	return true
}

func (c Config) leaveGroup(ctx context.Context, group, id string) error {
	client, err := c.franzClient(ctx)
	if err != nil {
		return err
	}
	defer client.Close()
	request := kmsg.NewPtrLeaveGroupRequest()
	request.Group = group
	request.MemberID = id // for brokers that lack version 3 of the request
	request.Members = []kmsg.LeaveGroupRequestMember{{MemberID: id}}
	response, err := request.RequestWith(ctx, client)
	if err != nil {
		return err
	}
	code := response.ErrorCode
	for _, m := range response.Members {
		code = cmp.Or(code, m.ErrorCode)
	}
	return kerr.ErrorForCode(code)
}

// franzClient returns a franz-go client with the equivalent of Security.settings.
func (c Config) franzClient(ctx context.Context) (*kgo.Client, error) {
	seeds := strings.FieldsFunc(c.Bootstrap, func(r rune) bool { return r == ',' || r == ' ' })
	options := []kgo.Opt{
		kgo.SeedBrokers(seeds...), kgo.ClientID(c.ClientID), kgo.DisableClientMetrics(),
		// The seed that is tried first may have been on the same lost host as the member.
		kgo.DialTimeout(firstAttempt), kgo.RequestTimeoutOverhead(firstAttempt),
	}
	if c.Security.encrypts() {
		files, err := reload.OpenTLS(c.Security.TLSFiles(), nil)
		if err != nil {
			return nil, err
		}
		loaded := files.Get()
		config := &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: loaded.CAs, Certificates: loaded.Certificates}
		options = append(options, kgo.DialTLSConfig(config))
	}
	if c.Security.usesSASL() {
		mechanism, err := c.Security.saslMechanism(ctx)
		if err != nil {
			return nil, err
		}
		options = append(options, kgo.SASL(mechanism))
	}
	return kgo.NewClient(options...)
}

func (s Security) saslMechanism(ctx context.Context) (sasl.Mechanism, error) {
	if s.Mechanism == mechanismOAuth {
		_ = s.Tokens.refresh(ctx, s.fetchToken) // the previous token may still be valid, and the brokers reject any other
		return oauth.Auth{Token: s.Tokens.load().value, Extensions: s.Extensions}.AsMechanism(), nil
	}
	password, err := s.password()
	switch s.Mechanism {
	case "PLAIN":
		return plain.Auth{User: s.Username, Pass: password}.AsMechanism(), err
	case "SCRAM-SHA-256":
		return scram.Auth{User: s.Username, Pass: password}.AsSha256Mechanism(), err
	default:
		return scram.Auth{User: s.Username, Pass: password}.AsSha512Mechanism(), err
	}
}
