package accounts

import (
	"cmp"
	"context"
	"crypto/rand"
	"strings"
	"time"

	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// freshFor is how long an authentication at a provider stands in for a password.
const freshFor = 5 * time.Minute

// change runs a change for the account of the request's login, if its user has just authenticated.
func (s *server) change(ctx context.Context, in *request, input *pb.ChangeInput) (*pb.Outcome, error) {
	input.Token = in.login()
	if input.GetToken() == nil {
		return nil, errRefused(pb.Outcome_NOT_LOGGED_IN)
	}
	found, err := s.lookUp(ctx, in, &pb.LookupInput{Token: input.GetToken()})
	if err != nil {
		return nil, err
	}
	user := found.GetUser()
	var hashNew func()
	if next := input.GetPassword(); next != nil {
		if err := checkNewPassword("new_password", in.NewPassword, user.GetEmail(), user.GetName()); err != nil {
			return nil, err
		}
		hashNew = func() { next.Hash = hashPassword(in.NewPassword) }
	}
	refund := func() {}
	switch {
	case user.GetHasPassword() && in.Password == "":
		err = errRefused(pb.Outcome_PASSWORD_REQUIRED)
	case user.GetHasPassword():
		input.Guess, refund, err = s.guess(ctx, in, found, hashNew)
	case hashNew != nil:
		refund, err = s.hashAttempt(ctx, s.failures, lane{address: in.address}, hashNew)
	}
	if err != nil {
		return nil, err
	}
	out, err := s.call(ctx, changeFunction, input)
	if err != nil {
		return nil, err
	}
	refund()
	return out, nil
}

func (f functions) change(tx txn.Tx, in *pb.ChangeInput) (*pb.Outcome, error) {
	a, login, err := f.loggedIn(tx, in.GetToken())
	if err != nil {
		return nil, err
	}
	if a == nil {
		return refuse(pb.Outcome_NOT_LOGGED_IN)
	}
	if a.GetPasswordHash() != "" {
		if refusal, err := a.judge(in.GetGuess()); refusal != nil || err != nil {
			return refusal, err
		}
	} else if tx.Now().Sub(login.GetAuthenticated().AsTime()) > freshFor {
		return refuse(pb.Outcome_REAUTHENTICATE)
	}
	switch change := in.GetChange().(type) {
	case *pb.ChangeInput_Password_:
		a.setPassword(change.Password.GetHash(), in.GetGuess().GetDevice())
		return a.save(a.begin(change.Password.GetLogin()))
	case *pb.ChangeInput_Email_:
		out, err := a.askToConfirm(pb.Link_CHANGE_EMAIL, change.Email.GetLink(), change.Email.GetEmail())
		if err != nil || out.GetRefusal() != pb.Outcome_NONE {
			return out, err
		}
		return a.save(out)
	case *pb.ChangeInput_Name:
		return a.rename(change.Name)
	case *pb.ChangeInput_Unlink:
		return a.unlinkProvider(change.Unlink)
	case *pb.ChangeInput_Delete:
		err := f.delete(a)
		return &pb.Outcome{Ended: a.ended}, err
	case *pb.ChangeInput_Check:
		return &pb.Outcome{}, nil
	default:
		return nil, txn.Errorf(errcode.Unimplemented, "the processor is too old for this change; try again later")
	}
}

func (s *server) changePassword(ctx context.Context, in *request) (*response, error) {
	login := newLoginOn("") // see account.setPassword
	next := &pb.ChangeInput_Password{Login: login.hashes()}
	out, err := s.change(ctx, in, &pb.ChangeInput{Change: &pb.ChangeInput_Password_{Password: next}})
	if err != nil {
		return nil, err
	}
	s.mailer.notify(ctx, MailPasswordChanged, userOf(out.GetUser()), in.page)
	return s.welcome(ctx, in, login, out)
}

func (s *server) changeEmail(ctx context.Context, in *request) (*response, error) {
	email, err := newEmail("new_email", in.NewEmail)
	if err := cmp.Or(err, checkDiffers("new_email", in.Password, email)); err != nil {
		return nil, err
	}
	if err := s.mails.take(in.address); err != nil {
		return nil, err
	}
	if err := s.mailer.admit(email); err != nil {
		return nil, err
	}
	secret := rand.Text()
	next := &pb.ChangeInput_Email{Email: email, Link: hashOf(secret)}
	out, err := s.change(ctx, in, &pb.ChangeInput{Change: &pb.ChangeInput_Email_{Email: next}})
	if err != nil {
		return nil, err
	}
	return &response{ConfirmationSent: true}, s.mailConfirmation(ctx, in, out, email, secret)
}

func (s *server) changeName(ctx context.Context, in *request) (*response, error) {
	name := strings.TrimSpace(in.NewName)
	if err := cmp.Or(checkName("new_name", name), checkDiffers("new_name", in.Password, name)); err != nil {
		return nil, err
	}
	out, err := s.change(ctx, in, &pb.ChangeInput{Change: &pb.ChangeInput_Name{Name: name}})
	return &response{User: bodyOf(out.GetUser())}, err
}

func (a *account) rename(name string) (*pb.Outcome, error) {
	a.Name = name
	if name == "" && !a.hasWayIn() {
		return nil, errInvalid("new_name", "you could not log in without a name")
	}
	if err := checkNameIsFree(a.tx, "new_name", name, a.GetId()); err != nil {
		return nil, err
	}
	return a.save(&pb.Outcome{})
}

// hasWayIn reports whether the user can log in without a link.
func (a *account) hasWayIn() bool {
	return len(a.GetIdentities()) > 0 || a.GetPasswordHash() != "" && (a.GetEmail() != "" || a.GetName() != "")
}

func (s *server) unlinkProvider(ctx context.Context, in *request) (*response, error) {
	if !providerForm.MatchString(in.Provider) { // it need not be configured any more
		return nil, errInvalid("provider", "there is no such provider")
	}
	out, err := s.change(ctx, in, &pb.ChangeInput{Change: &pb.ChangeInput_Unlink{Unlink: in.Provider}})
	return &response{User: bodyOf(out.GetUser())}, err
}

func (a *account) unlinkProvider(name string) (*pb.Outcome, error) {
	if err := a.unlink(func(i *pb.Identity) bool { return i.GetProvider() == name }); err != nil {
		return nil, err
	}
	if !a.hasWayIn() {
		return nil, txn.Errorf(errcode.FailedPrecondition, "you could not log in any more; first set a password, and an address or a name")
	}
	return a.save(&pb.Outcome{})
}

func (s *server) deleteAccount(ctx context.Context, in *request) (*response, error) {
	_, err := s.change(ctx, in, &pb.ChangeInput{Change: &pb.ChangeInput_Delete{Delete: &pb.ChangeInput_Nothing{}}})
	return &response{loggedOut: true}, err
}

func (f functions) delete(a *account) error {
	if f.onDelete != nil {
		if err := f.onDelete(a.tx, userOf(a.user())); err != nil {
			return err
		}
	}
	return a.delete()
}
