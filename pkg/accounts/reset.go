package accounts

import (
	"cmp"
	"context"
	"crypto/rand"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/accounts/internal/address"
	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	resetWorkers = 4
	resetBacklog = 1000
	resetTimeout = 30 * time.Second
)

type resetRequest struct{ email, page string }

// sendReset responds before it looks for the account, so neither the response nor its timing says whether there is one.
func (s *server) sendReset(ctx context.Context, in *request) (*response, error) {
	r := resetRequest{email: strings.TrimSpace(in.Email), page: in.page}
	if !isEmail(r.email) {
		return nil, errInvalid("email", "this is not a valid e-mail address")
	}
	if err := cmp.Or(s.mailer.check(), s.mails.take(in.address)); err != nil {
		return nil, err
	}
	if token := in.login(); token != nil { // the account's own user may learn that the limit is reached
		found, err := s.call(ctx, lookupFunction, &pb.LookupInput{Token: token})
		if err == nil && address.Key(found.GetUser().GetEmail()) == address.Key(r.email) {
			return &response{}, s.mailReset(ctx, r)
		}
	}
	select {
	case s.resets <- r:
		return &response{}, nil
	default:
		return nil, errBusy()
	}
}

// workOnResets works off the requests of sendReset until ctx is done.
func (s *server) workOnResets(ctx context.Context) {
	for {
		select {
		case r := <-s.resets:
			if err := s.mailReset(ctx, r); err != nil && !isTooMany(err) {
				s.host.Logger.ErrorContext(ctx, "accounts: a link for a reset was not sent", "error", err)
			}
		case <-ctx.Done():
			return
		}
	}
}

func (s *server) mailReset(ctx context.Context, r resetRequest) error {
	ctx, cancel := context.WithTimeout(ctx, resetTimeout)
	defer cancel()
	secret := rand.Text()
	out, err := s.call(ctx, mailFunction, &pb.MailInput{Email: r.email, Purpose: pb.Link_RESET, Hash: hashOf(secret)})
	if err != nil || out.GetUser() == nil {
		return err
	}
	// The recipient is the stored address. The one in the request may be another mailbox that has the same normal form.
	return s.mailer.send(ctx, MailReset, userOf(out.GetUser()), r.page, accountToken(out.GetUser(), secret))
}

func addResetLink(tx txn.Tx, in *pb.MailInput) (*pb.Outcome, error) {
	a, err := findByEmail(tx, in.GetEmail())
	if err != nil {
		return refuseIfMissing(err, pb.Outcome_NONE)
	}
	if a.GetDisabled() {
		return &pb.Outcome{}, nil
	}
	if refusal := (storedBucket{mailRate(), &a.MailsFullAt}).tryTake(tx.Now()); refusal != nil {
		return refusal, nil
	}
	a.addLink(pb.Link_RESET, in.GetHash(), a.GetEmail())
	return a.save(&pb.Outcome{})
}

// readForReset returns the account of a valid link for a reset, or an error with errcode.NotFound.
func readForReset(tx txn.Tx, link *pb.PresentedLink) (*account, error) {
	a, err := readAccount(tx, link.GetAccount())
	if err == nil && a.link(link.GetHash()).GetPurpose() != pb.Link_RESET {
		err = txn.Errorf(errcode.NotFound, "the account has no such link")
	}
	return a, err
}

func parseResetLink(in *request) (*pb.PresentedLink, error) {
	link, err := parseLink(in)
	if err == nil && link.GetAccount() == "" {
		err = errRefused(pb.Outcome_INVALID_LINK)
	}
	return link, err
}

func (s *server) reset(ctx context.Context, in *request) (*response, error) {
	link, err := parseResetLink(in)
	if err != nil {
		return nil, err
	}
	found, err := s.call(ctx, inspectFunction, link)
	if err != nil {
		return nil, err
	}
	if err := checkNewPassword("new_password", in.NewPassword, found.GetUser().GetEmail(), found.GetUser().GetName()); err != nil {
		return nil, err
	}
	login := newLoginOn("") // see account.setPassword
	input := &pb.ResetInput{Link: link, Login: login.hashes()}
	refund, err := s.hashAttempt(ctx, s.failures, lane{address: in.address}, func() {
		input.PasswordHash = hashPassword(in.NewPassword)
	})
	if err != nil {
		return nil, err
	}
	out, err := s.call(ctx, resetFunction, input)
	if err != nil {
		return nil, err
	}
	refund()
	if !out.GetDisplaced() {
		s.mailer.notify(ctx, MailPasswordChanged, userOf(out.GetUser()), in.page)
	}
	return s.welcome(ctx, in, login, out)
}

// reset sets the password, and logs in.
func (f functions) reset(tx txn.Tx, in *pb.ResetInput) (*pb.Outcome, error) {
	a, err := readForReset(tx, in.GetLink())
	if err != nil {
		return refuseIfMissing(err, pb.Outcome_INVALID_LINK)
	}
	email, device := a.GetEmail(), in.GetLink().GetDevice()
	// Nothing shows that this account is the mailbox owner's. It may be a trap, or belong to someone who has mistyped.
	if !a.GetEmailConfirmed() && a.device(device) == nil {
		if err := a.displace(); err != nil {
			return nil, err
		}
		fresh := newAccount(tx, &pb.SignUpForm{Email: address.ASCII(email), PasswordHash: in.GetPasswordHash()})
		out := fresh.begin(in.GetLogin())
		out.Displaced = true
		return f.create(fresh, out, nil)
	}
	a.EmailConfirmed = true
	a.setPassword(in.GetPasswordHash(), device)
	if err := a.unlink((*pb.Identity).GetByRequest); err != nil { // a thief could otherwise come back through one
		return nil, err
	}
	return a.save(a.begin(in.GetLogin()))
}

func (s *server) unlock(ctx context.Context, in *request) (*response, error) {
	link, err := parseResetLink(in)
	if err != nil {
		return nil, err
	}
	device := cmp.Or(in.DeviceToken, rand.Text())
	link.Device = hashOf(device)
	_, err = s.call(ctx, unlockFunction, link)
	return &response{DeviceToken: device}, err
}

// unlock makes a device known, so that the guesses of strangers do not lock it out.
func (functions) unlock(tx txn.Tx, link *pb.PresentedLink) (*pb.Outcome, error) {
	a, err := readForReset(tx, link)
	if err != nil {
		return refuseIfMissing(err, pb.Outcome_INVALID_LINK)
	}
	if !a.GetEmailConfirmed() { // a reset would then take the device for one that has logged in
		return nil, txn.Errorf(errcode.FailedPrecondition, "this account has not confirmed its address, so a link cannot "+
			"let a device in; log in on a device that you have used before, or try again later")
	}
	a.remember(link.GetDevice())
	a.device(link.GetDevice()).GuessesFullAt = nil
	a.voidLinks()
	return a.save(&pb.Outcome{})
}
