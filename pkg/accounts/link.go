package accounts

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/base64"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/pkg/accounts/internal/address"
	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	resetLifetime   = time.Hour
	confirmLifetime = 24 * time.Hour
)

// accountToken returns the token of a link that belongs to an account.
func accountToken(user *pb.User, secret string) string {
	return encodeKey(keyOf(user.GetId())) + "." + secret
}

// signUpToken returns the token of a link that belongs to a mailbox.
func signUpToken(email, secret string) string {
	return "new." + base64.RawURLEncoding.EncodeToString([]byte(address.Key(email))) + "." + secret
}

// parseLink parses the request's token.
func parseLink(in *request) (*pb.PresentedLink, error) {
	parts := linkForm.FindStringSubmatch(in.Token)
	if parts == nil {
		return nil, errRefused(pb.Outcome_INVALID_LINK)
	}
	isSignUp, encoded := parts[1] != "", parts[2]
	if isSignUp {
		encoded = "~" + encoded
	}
	key, ok := decodeKey(encoded)
	if !ok {
		return nil, errRefused(pb.Outcome_INVALID_LINK)
	}
	link := &pb.PresentedLink{Hash: hashOf(parts[3]), Device: in.device(), Token: in.login()}
	if isSignUp {
		link.Mailbox = key
	} else {
		link.Account = key
	}
	return link, nil
}

// link returns the valid link with the given hash, or nil.
func (a *account) link(hash []byte) *pb.Link {
	for _, l := range a.GetLinks() {
		if bytes.Equal(l.GetHash(), hash) && a.isValid(l) {
			return l
		}
	}
	return nil
}

func (a *account) isValid(l *pb.Link) bool {
	hasItsAddress := l.GetEmail() == a.GetEmail() || l.GetPurpose() == pb.Link_CHANGE_EMAIL
	return hasItsAddress && !a.GetDisabled() && a.tx.Now().Before(l.GetExpires().AsTime())
}

// addLink keeps the earlier links, because the mail with this one may never arrive.
func (a *account) addLink(purpose pb.Link_Purpose, hash []byte, email string) {
	lifetime := confirmLifetime
	if purpose == pb.Link_RESET {
		lifetime = resetLifetime
	}
	a.Links = slices.DeleteFunc(a.Links, func(l *pb.Link) bool { return !a.isValid(l) })
	a.Links = keepLast(append(a.Links, &pb.Link{
		Purpose: purpose, Hash: hash, Email: email, Expires: timestamppb.New(a.tx.Now().Add(lifetime)),
	}), maxLinks)
}

func (a *account) voidLinks() {
	a.Links = nil
	// The mailbox no longer has a valid link, so its owner must be able to get one. But whoever has signed up with a
	// stranger's address must not lift the limit.
	if a.GetEmailConfirmed() {
		a.MailsFullAt = nil
	}
}

// askToConfirm adds a link to an address that may be a stranger's, unless another account has confirmed that.
func (a *account) askToConfirm(purpose pb.Link_Purpose, hash []byte, email string) (*pb.Outcome, error) {
	box, err := openMailbox(a.tx, email)
	if err != nil {
		return nil, err
	}
	if refusal := (storedBucket{mailRate(), &box.ConfirmationsFullAt}).tryTake(a.tx.Now()); refusal != nil {
		return refusal, nil
	}
	saveMailbox(a.tx, box)
	holder, err := holderOf(a.tx, email)
	if err != nil {
		return nil, err
	}
	taken := holder != nil && holder.GetEmailConfirmed() && holder.GetId() != a.GetId()
	if taken {
		hash = nil // no token matches it, but the account changes in the same way
	}
	a.addLink(purpose, hash, email)
	return &pb.Outcome{Taken: taken}, nil
}

// addLink stores the hash of a link to an account's own address. Its result has a user only if the edge is to send it.
func (functions) addLink(tx txn.Tx, in *pb.MailInput) (*pb.Outcome, error) {
	if in.GetPurpose() == pb.Link_RESET {
		return addResetLink(tx, in)
	}
	a, err := readAccount(tx, in.GetAccount())
	if err != nil {
		return refuseIfMissing(err, pb.Outcome_NOT_LOGGED_IN)
	}
	if a.GetEmail() == "" || a.GetEmailConfirmed() {
		return nil, txn.Errorf(errcode.FailedPrecondition, "this account has no address that needs to be confirmed")
	}
	out, err := a.askToConfirm(pb.Link_CONFIRM, in.GetHash(), a.GetEmail())
	if err != nil || out.GetRefusal() != pb.Outcome_NONE {
		return out, err
	}
	return a.save(out)
}

func (s *server) sendConfirmation(ctx context.Context, in *request) (*response, error) {
	token := in.login()
	if token == nil {
		return nil, errRefused(pb.Outcome_NOT_LOGGED_IN)
	}
	if err := s.mails.take(in.address); err != nil {
		return nil, err
	}
	found, err := s.call(ctx, lookupFunction, &pb.LookupInput{Token: token})
	if err != nil {
		return nil, err
	}
	if err := s.mailer.admit(found.GetUser().GetEmail()); err != nil {
		return nil, err
	}
	secret := rand.Text()
	out, err := s.call(ctx, mailFunction, &pb.MailInput{Account: token.GetAccount(), Purpose: pb.Link_CONFIRM, Hash: hashOf(secret)})
	if err != nil {
		return nil, err
	}
	return &response{}, s.mailConfirmation(ctx, in, out, out.GetUser().GetEmail(), secret)
}

// mailConfirmation sends the mail for an outcome of askToConfirm.
func (s *server) mailConfirmation(ctx context.Context, in *request, out *pb.Outcome, email, secret string) error {
	if out.GetTaken() {
		return s.mailer.send(ctx, MailTaken, User{Email: email}, in.page, "")
	}
	return s.mailer.send(ctx, MailConfirm, User{ID: out.GetUser().GetId(), Email: email}, in.page, accountToken(out.GetUser(), secret))
}

// inspectLink checks the link of a sign-up or of a reset, before the edge hashes a password for it.
func (f functions) inspectLink(tx txn.Tx, link *pb.PresentedLink) (*pb.Outcome, error) {
	if link.GetMailbox() != "" {
		return f.inspectSignUp(tx, link)
	}
	a, err := readForReset(tx, link)
	if err != nil {
		return refuseIfMissing(err, pb.Outcome_INVALID_LINK)
	}
	return &pb.Outcome{User: a.user()}, nil
}

func (s *server) confirm(ctx context.Context, in *request) (*response, error) {
	link, err := parseLink(in)
	if err != nil {
		return nil, err
	}
	if link.GetMailbox() != "" {
		return s.confirmSignUp(ctx, in, link)
	}
	// Anyone can enter a stranger's address. The stranger's click, or that of a mail scanner, must not vouch for an
	// account whose password only the attacker knows.
	if link.GetToken() == nil {
		return nil, newError(codes.Unauthenticated, pb.Outcome_NOT_LOGGED_IN.String(), "log in, and then open the link again", 0)
	}
	if link.GetToken().GetAccount() != link.GetAccount() {
		return nil, newError(codes.PermissionDenied, pb.Outcome_INVALID_LINK.String(), "the link belongs to another account", 0)
	}
	out, err := s.call(ctx, confirmFunction, link)
	if err != nil {
		return nil, err
	}
	if out.GetFormerEmail() != "" {
		to := userOf(out.GetUser())
		to.Email = out.GetFormerEmail()
		s.mailer.notify(ctx, MailEmailChanged, to, in.page)
	}
	return &response{User: bodyOf(out.GetUser())}, nil
}

// confirm gives the account of a login the address to which one of its links was sent.
func (f functions) confirm(tx txn.Tx, in *pb.PresentedLink) (*pb.Outcome, error) {
	a, _, err := f.loggedIn(tx, in.GetToken())
	if err != nil {
		return nil, err
	}
	if a == nil {
		return refuse(pb.Outcome_NOT_LOGGED_IN)
	}
	link := a.link(in.GetHash())
	switch link.GetPurpose() {
	case pb.Link_CONFIRM, pb.Link_CHANGE_EMAIL:
	case pb.Link_USED:
		return &pb.Outcome{User: a.user()}, nil
	default:
		return refuse(pb.Outcome_INVALID_LINK)
	}
	holder, err := holderOf(tx, link.GetEmail())
	if err != nil {
		return nil, err
	}
	if holder != nil && holder.GetId() != a.GetId() {
		if holder.GetEmailConfirmed() {
			return nil, errTaken("email", "another account has confirmed this address in the meantime")
		}
		if err := holder.displace(); err != nil {
			return nil, err
		}
	}
	out := &pb.Outcome{}
	if a.GetEmailConfirmed() && address.Key(a.GetEmail()) != address.Key(link.GetEmail()) {
		out.FormerEmail = a.GetEmail()
	}
	if err := a.setConfirmedEmail(link.GetEmail()); err != nil {
		return nil, err
	}
	a.addLink(pb.Link_USED, in.GetHash(), a.GetEmail())
	return a.save(out)
}
