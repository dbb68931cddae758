package accounts

import (
	"cmp"
	"context"
	"crypto/rand"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
)

// This file has one method for each route. See docs/reference/accounts.md.

func (s *server) signUp(ctx context.Context, in *request) (*response, error) {
	login := newLoginOn(in.DeviceToken)
	input := &pb.SignUpInput{
		Email: strings.TrimSpace(in.Email), Name: strings.TrimSpace(in.Name), Details: in.Details, Login: login.hashes(),
	}
	if err := cmp.Or(checkIdentifiers(input.GetEmail(), input.GetName()), checkNewPassword("password", in.Password)); err != nil {
		return nil, err
	}
	// A page may pass on all fields of its form, among them the repeated password, with or without a typo.
	for field, recorded := range in.Details {
		if strings.Contains(strings.ToLower(field), "password") || strings.Contains(recorded, in.Password) {
			return nil, errInvalid("details", "the details are recorded, so they must not contain the password")
		}
	}
	if strings.EqualFold(in.Password, input.GetEmail()) || strings.EqualFold(in.Password, input.GetName()) {
		return nil, errInvalid("password", "the password must differ from the address and the name")
	}
	// Even a refused sign-up counts, because it shows whether an account exists.
	_, err := s.hashAttempt(ctx, s.signUps, lane{address: in.address}, func() { input.PasswordHash = hashPassword(in.Password) })
	if err != nil {
		return nil, err
	}
	out, err := s.call(ctx, signUpFunction, input)
	if err != nil {
		return nil, err
	}
	if input.GetEmail() != "" { // the account exists even if this fails, and its user can ask again
		_ = s.mailer.enqueue(&pb.MailInput{Account: keyOf(out.GetUser().GetId()), Purpose: pb.Link_CONFIRM})
	}
	return s.welcome(ctx, in, login, out)
}

func (s *server) logIn(ctx context.Context, in *request) (*response, error) {
	who := &pb.LookupInput{}
	switch identifier := strings.TrimSpace(cmp.Or(in.Email, in.Name)); {
	case in.Password == "": // the user may have typed it into the other field, and a lookup can reach the log
		return nil, errRefused(pb.Outcome_WRONG_CREDENTIALS)
	case isName(identifier):
		who.Name = identifier
	case isEmail(identifier):
		who.Email = identifier
	default:
		return nil, errRefused(pb.Outcome_WRONG_CREDENTIALS)
	}
	login := newLoginOn(in.DeviceToken)
	out, err := s.usePassword(ctx, in, who, login.hashes(), "")
	if err != nil {
		return nil, err
	}
	return s.welcome(ctx, in, login, out)
}

func (s *server) changePassword(ctx context.Context, in *request) (*response, error) {
	token, ok := parseRefreshToken(in.RefreshToken)
	if !ok {
		return nil, errRefused(pb.Outcome_NOT_LOGGED_IN)
	}
	if err := checkNewPassword("new_password", in.NewPassword); err != nil {
		return nil, err
	}
	login := newLoginOn("") // whoever knew the old password may have copied the device's token too
	out, err := s.usePassword(ctx, in, &pb.LookupInput{Token: token.presented()}, login.hashes(), in.NewPassword)
	if err != nil {
		return nil, err
	}
	return s.welcome(ctx, in, login, out)
}

func (s *server) deleteAccount(ctx context.Context, in *request) (*response, error) {
	token, ok := parseRefreshToken(in.RefreshToken)
	if !ok {
		return nil, errRefused(pb.Outcome_NOT_LOGGED_IN)
	}
	_, err := s.usePassword(ctx, in, &pb.LookupInput{Token: token.presented()}, nil, "")
	return &response{loggedOut: true}, err
}

// usePassword compares the request's password with that of an account, and lets a transaction act on the verdict; see
// pb.PasswordInput. Only that transaction's outcome may depend on the verdict, because it enforces the limit on guesses.
func (s *server) usePassword(
	ctx context.Context, in *request, who *pb.LookupInput, login *pb.NewLogin, newPassword string,
) (*pb.Outcome, error) {
	if in.DeviceToken != "" {
		who.Device = hashOf(in.DeviceToken)
	} else if err := s.failures.check(in.address); err != nil { // a flood then costs no transactions
		return nil, err
	}
	found, err := s.call(ctx, lookupFunction, who)
	if err != nil {
		return nil, err
	}
	if found.GetWaitMs() > 0 {
		return nil, errTooMany(time.Duration(found.GetWaitMs()) * time.Millisecond)
	}
	guess := &pb.Guess{Account: keyOf(found.GetUser().GetId()), Device: who.GetDevice(), ComparedWith: hashOf(found.GetPasswordHash())}
	input := &pb.PasswordInput{Guess: guess, Login: login}
	refund, err := s.hashAttempt(ctx, s.failures, lane{address: in.address, known: found.GetKnownDevice()}, func() {
		guess.Correct = passwordMatches(in.Password, found.GetPasswordHash())
		if newPassword != "" { // even if the guess is wrong, or the duration would tell
			input.NewPasswordHash = hashPassword(newPassword)
		}
	})
	if err != nil {
		return nil, err
	}
	if found.GetUser() == nil {
		return nil, errRefused(pb.Outcome_WRONG_CREDENTIALS)
	}
	out, err := s.call(ctx, passwordFunction, input)
	if err != nil {
		return nil, err
	}
	refund()
	return out, nil
}

// hashAttempt calls hash for an attempt that counts toward a limit of its address, until the caller calls refund. A known
// device is exempt, or someone on the same network could lock it out.
func (s *server) hashAttempt(ctx context.Context, limit *addressLimit, l lane, hash func()) (refund func(), _ error) {
	counted := false
	admit := func() error {
		if l.known {
			return nil
		}
		err := limit.take(l.address)
		counted = err == nil
		return err
	}
	refund = func() {
		if counted {
			limit.refund(l.address)
		}
	}
	if err := s.hashing.run(ctx, l, admit, hash); err != nil {
		refund()
		return nil, err
	}
	return refund, nil
}

func (s *server) refresh(ctx context.Context, in *request) (*response, error) {
	token, ok := parseRefreshToken(in.RefreshToken)
	if !ok {
		return nil, errRefused(pb.Outcome_NOT_LOGGED_IN)
	}
	next := token
	next.secret = rand.Text()
	out, err := s.call(ctx, refreshFunction, &pb.RefreshInput{Token: token.presented(), Next: hashOf(next.secret)})
	if err != nil {
		return nil, err
	}
	granted, err := s.grant(token, out)
	if err == nil && out.GetRotated() {
		granted.RefreshToken = next.text()
		granted.DeviceToken = in.DeviceToken // this renews its cookie, which a login can outlast
	}
	return granted, err
}

func (s *server) logOut(ctx context.Context, in *request) (*response, error) {
	err := errRefused(pb.Outcome_NOT_LOGGED_IN)
	if token, ok := parseRefreshToken(in.RefreshToken); ok {
		_, err = s.call(ctx, logOutFunction, &pb.LogOutInput{Token: token.presented(), Everywhere: in.Everywhere})
	}
	// A client that is not logged in has what it wants, unless it wants to end the other logins too.
	if status.Code(err) == codes.Unauthenticated && !in.Everywhere {
		err = nil
	}
	return &response{loggedOut: true}, err
}

func (s *server) sendConfirmation(ctx context.Context, in *request) (*response, error) {
	token, ok := parseRefreshToken(in.RefreshToken)
	if !ok {
		return nil, errRefused(pb.Outcome_NOT_LOGGED_IN)
	}
	if err := s.mails.take(in.address); err != nil {
		return nil, err
	}
	if _, err := s.call(ctx, lookupFunction, &pb.LookupInput{Token: token.presented()}); err != nil {
		return nil, err
	}
	return &response{}, s.mailer.enqueue(&pb.MailInput{Account: token.account, Purpose: pb.Link_CONFIRM})
}

func (s *server) sendReset(_ context.Context, in *request) (*response, error) {
	email := strings.TrimSpace(in.Email)
	if !isEmail(email) {
		return nil, errInvalid("email", "this is not a valid e-mail address")
	}
	if err := s.mails.take(in.address); err != nil {
		return nil, err
	}
	return &response{}, s.mailer.enqueue(&pb.MailInput{Email: email, Purpose: pb.Link_RESET})
}

func parseLink(token string) (*pb.LinkInput, error) {
	parts := linkForm.FindStringSubmatch(token)
	if parts == nil {
		return nil, errRefused(pb.Outcome_INVALID_LINK)
	}
	return &pb.LinkInput{Account: parts[1], Hash: hashOf(parts[2])}, nil
}

func (s *server) confirm(ctx context.Context, in *request) (*response, error) {
	input, err := parseLink(in.Token)
	if err != nil {
		return nil, err
	}
	// Anyone can sign up with a stranger's address. The stranger's click, or that of a mail scanner, must not vouch for
	// an account whose password only the attacker knows.
	token, ok := parseRefreshToken(in.RefreshToken)
	if !ok {
		return nil, newError(codes.Unauthenticated, pb.Outcome_NOT_LOGGED_IN.String(), "log in, and then open the link again", 0)
	}
	if token.account != input.GetAccount() {
		return nil, newError(codes.PermissionDenied, pb.Outcome_INVALID_LINK.String(), "the link belongs to another account", 0)
	}
	if _, err := s.call(ctx, lookupFunction, &pb.LookupInput{Token: token.presented()}); err != nil {
		return nil, err
	}
	_, err = s.call(ctx, linkFunction, input)
	return &response{}, err
}

func (s *server) reset(ctx context.Context, in *request) (*response, error) {
	input, err := parseLink(in.Token)
	if err = cmp.Or(err, checkNewPassword("new_password", in.NewPassword)); err != nil {
		return nil, err
	}
	login := newLoginOn("") // as in changePassword
	input.Login = login.hashes()
	refund, err := s.hashAttempt(ctx, s.failures, lane{address: in.address}, func() {
		input.NewPasswordHash = hashPassword(in.NewPassword)
	})
	if err != nil {
		return nil, err
	}
	out, err := s.call(ctx, linkFunction, input)
	if err != nil {
		return nil, err
	}
	refund()
	return s.welcome(ctx, in, login, out)
}
