package accounts

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/pkg/accounts/internal/address"
	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

func (s *server) signUp(ctx context.Context, in *request) (*response, error) {
	form, err := s.checkForm(in)
	if err != nil {
		return nil, err
	}
	// Even a refused sign-up counts, because it shows whether a name is taken.
	_, err = s.hashAttempt(ctx, s.signUps, lane{address: in.address}, func() { form.PasswordHash = hashPassword(in.Password) })
	if err != nil {
		return nil, err
	}
	login := newLoginOn(in.DeviceToken)
	var out *pb.Outcome
	switch {
	case in.Token != "": // the client has already opened a link to this address
		var link *pb.PresentedLink
		link, err = parseLink(in)
		if err == nil {
			out, err = s.call(ctx, finishSignUpFunction, &pb.FinishSignUpInput{Link: link, Login: login.hashes(), Form: form})
		}
	case form.GetEmail() != "":
		return s.requestSignUp(ctx, in, form, login.device)
	default:
		out, err = s.call(ctx, signUpFunction, &pb.SignUpInput{
			Name: form.GetName(), PasswordHash: form.GetPasswordHash(), Details: form.GetDetails(), Login: login.hashes(),
		})
	}
	if err != nil {
		return nil, err
	}
	return s.welcome(ctx, in, login, out)
}

// checkForm returns the form of a sign-up, without the password's hash.
func (s *server) checkForm(in *request) (_ *pb.SignUpForm, err error) {
	form := &pb.SignUpForm{Email: strings.TrimSpace(in.Email), Name: strings.TrimSpace(in.Name), Details: in.Details}
	switch {
	case s.cfg.NamesOnly && (form.GetEmail() != "" || form.GetName() == ""):
		return nil, errInvalid("name", "sign up with a name, and without an e-mail address")
	case form.GetEmail() == "" && form.GetName() == "":
		return nil, errInvalid("email", "an account needs an e-mail address or a name")
	case form.GetEmail() != "":
		form.Email, err = newEmail("email", form.GetEmail())
	}
	return form, cmp.Or(err, checkName("name", form.GetName()),
		checkNewPassword("password", in.Password, form.GetEmail(), form.GetName()), checkDetails(in.Details, in.Password))
}

// checkDetails allows for a page that passes on all fields of its form, among them the repeated password, with or
// without a typo.
func checkDetails(details map[string]string, password string) error {
	for field, recorded := range details {
		if strings.Contains(strings.ToLower(field), "password") || password != "" && strings.Contains(recorded, password) {
			return errInvalid("details", "the details are recorded, so they must not contain the password")
		}
	}
	return nil
}

// signUp creates an account that has only a name.
func (f functions) signUp(tx txn.Tx, in *pb.SignUpInput) (*pb.Outcome, error) {
	if in.GetEmail() != "" {
		return nil, errOldEdge()
	}
	a := newAccount(tx, &pb.SignUpForm{Name: in.GetName(), PasswordHash: in.GetPasswordHash()})
	return f.create(a, a.begin(in.GetLogin()), in.GetDetails())
}

// newAccount returns an account that is not stored yet. The form's address must have been confirmed.
func newAccount(tx txn.Tx, form *pb.SignUpForm) *account {
	return &account{tx: tx, UserAccount: &pb.UserAccount{
		Id: tx.NewKey(), Email: form.GetEmail(), EmailConfirmed: form.GetEmail() != "",
		Name: form.GetName(), PasswordHash: form.GetPasswordHash(),
	}}
}

// create stores a new account, and returns out with its user.
func (f functions) create(a *account, out *pb.Outcome, details map[string]string) (*pb.Outcome, error) {
	if err := checkNameIsFree(a.tx, "name", a.GetName(), ""); err != nil {
		return nil, err
	}
	if _, err := pb.UserAccounts(a.tx).Create(a.UserAccount).Get(); err != nil {
		return nil, err
	}
	out.User = a.user()
	if f.onSignUp == nil {
		return out, nil
	}
	return out, f.onSignUp(a.tx, userOf(out.GetUser()), details)
}

// checkNameIsFree returns an error if a name belongs to another account than self. The error of a create or an update
// would not be fit for a user.
func checkNameIsFree(tx txn.Tx, field, name, self string) error {
	if name == "" {
		return nil
	}
	switch holder, err := findByName(tx, name); {
	case isNotFound(err):
		return nil
	case err == nil && holder.GetId() != self:
		return errTaken(field, "an account with this name already exists")
	default:
		return err
	}
}

// requestSignUp mails a link or, if the address has an account, a notice. The response is the same.
func (s *server) requestSignUp(ctx context.Context, in *request, form *pb.SignUpForm, device string) (*response, error) {
	if err := s.mailer.admit(form.GetEmail()); err != nil {
		return nil, err
	}
	secret := rand.Text()
	out, err := s.call(ctx, requestSignUpFunction, &pb.RequestSignUpInput{Form: form, Link: hashOf(secret), Device: hashOf(device)})
	if err != nil {
		return nil, err
	}
	kind, token := MailSignUp, signUpToken(form.GetEmail(), secret)
	if out.GetTaken() {
		kind, token = MailTaken, ""
	}
	return &response{ConfirmationSent: true, DeviceToken: device}, s.mailer.send(ctx, kind, User{Email: form.GetEmail()}, in.page, token)
}

// requestSignUp stores a form until its link is opened. It reserves nothing, so a stranger's form is in nobody's way.
func (functions) requestSignUp(tx txn.Tx, in *pb.RequestSignUpInput) (*pb.Outcome, error) {
	if err := checkNameIsFree(tx, "name", in.GetForm().GetName(), ""); err != nil {
		return nil, err
	}
	box, err := openMailbox(tx, in.GetForm().GetEmail())
	if err != nil {
		return nil, err
	}
	if refusal := (storedBucket{mailRate(), &box.SignUpsFullAt}).tryTake(tx.Now()); refusal != nil {
		return refusal, nil
	}
	holder, err := holderOf(tx, in.GetForm().GetEmail())
	if err != nil {
		return nil, err
	}
	taken := holder != nil && holder.GetEmailConfirmed()
	if !taken {
		box.SignUps = keepLast(append(box.SignUps, &pb.PendingSignUp{
			Form: in.GetForm(), Link: in.GetLink(), Device: in.GetDevice(), Expires: timestamppb.New(tx.Now().Add(confirmLifetime)),
		}), maxLinks)
	}
	saveMailbox(tx, box)
	return &pb.Outcome{Taken: taken}, nil
}

func openMailbox(tx txn.Tx, email string) (*pb.Mailbox, error) {
	return pb.Mailboxes(tx).Ensure(&pb.Mailbox{Id: address.Key(email)}).Get()
}

// saveMailbox stores a mailbox until its newest link has expired.
func saveMailbox(tx txn.Tx, box *pb.Mailbox) {
	boxes := pb.Mailboxes(tx)
	boxes.Update(box, txn.AllFields)
	boxes.ScheduleCall(box.GetId(), "expiry", pb.MailboxDelete(box.GetId()).At(tx.Now().Add(confirmLifetime)))
}

// readSignUp returns the sign-up to which a link belongs, or nil.
func readSignUp(tx txn.Tx, link *pb.PresentedLink) (*pb.Mailbox, *pb.PendingSignUp, error) {
	if link.GetMailbox() == "" {
		return nil, nil, nil
	}
	box, err := pb.Mailboxes(tx).Read(link.GetMailbox()).Get()
	if err != nil && !isNotFound(err) {
		return nil, nil, err
	}
	i := slices.IndexFunc(box.GetSignUps(), func(p *pb.PendingSignUp) bool {
		return bytes.Equal(p.GetLink(), link.GetHash()) && tx.Now().Before(p.GetExpires().AsTime())
	})
	if i < 0 {
		return nil, nil, nil
	}
	return box, box.GetSignUps()[i], nil
}

// confirmSignUp creates the account for which a link was sent.
func (s *server) confirmSignUp(ctx context.Context, in *request, link *pb.PresentedLink) (*response, error) {
	login := newLoginOn(in.DeviceToken)
	input := &pb.FinishSignUpInput{Link: link, Login: login.hashes(), Name: strings.TrimSpace(in.Name)}
	if err := cmp.Or(checkName("name", input.GetName()), checkDiffers("name", in.Password, input.GetName())); err != nil {
		return nil, err
	}
	found, err := s.call(ctx, inspectFunction, link)
	if err != nil {
		return nil, err
	}
	if found.GetUser() != nil { // this is a second click
		return &response{User: bodyOf(found.GetUser())}, nil
	}
	refund := func() {}
	if !found.GetKnownDevice() {
		if in.Password == "" {
			return nil, errRefused(pb.Outcome_PASSWORD_REQUIRED)
		}
		input.Guess, refund, err = s.guess(ctx, in, found, nil)
		if err != nil {
			return nil, err
		}
	}
	out, err := s.call(ctx, finishSignUpFunction, input)
	if err != nil {
		return nil, err
	}
	refund()
	return s.welcome(ctx, in, login, out)
}

// inspectSignUp returns what the edge needs to check the password of a sign-up. If the link has created the account to
// which the client is logged in, it returns that user instead.
func (f functions) inspectSignUp(tx txn.Tx, link *pb.PresentedLink) (*pb.Outcome, error) {
	_, pending, err := readSignUp(tx, link)
	if err != nil {
		return nil, err
	}
	if pending != nil {
		return &pb.Outcome{PasswordHash: pending.GetForm().GetPasswordHash(), KnownDevice: isSender(pending, link)}, nil
	}
	a, _, err := f.loggedIn(tx, link.GetToken())
	if err != nil {
		return nil, err
	}
	if a == nil || a.link(link.GetHash()).GetPurpose() != pb.Link_USED {
		return refuse(pb.Outcome_INVALID_LINK)
	}
	return &pb.Outcome{User: a.user()}, nil
}

func isSender(pending *pb.PendingSignUp, link *pb.PresentedLink) bool {
	return len(link.GetDevice()) > 0 && bytes.Equal(pending.GetDevice(), link.GetDevice())
}

// finishSignUp creates an account for the owner of a mailbox.
func (f functions) finishSignUp(tx txn.Tx, in *pb.FinishSignUpInput) (*pb.Outcome, error) {
	link := in.GetLink()
	box, pending, err := readSignUp(tx, link)
	if err != nil {
		return nil, err
	}
	if pending == nil || in.GetForm() != nil && address.Key(in.GetForm().GetEmail()) != box.GetId() {
		return refuse(pb.Outcome_INVALID_LINK)
	}
	// Anyone can send a form with this address. It counts only if whoever has the link has also chosen its password.
	if in.GetForm() == nil && !isSender(pending, link) {
		guesses := storedBucket{guessRate(), &pending.GuessesFullAt}
		if refusal := judge(in.GetGuess(), pending.GetForm().GetPasswordHash(), guesses, tx.Now()); refusal != nil {
			pb.Mailboxes(tx).Update(box, txn.AllFields)
			return refusal, nil
		}
	}
	form := cmp.Or(in.GetForm(), pending.GetForm())
	form.Email = pending.GetForm().GetEmail() // only this spelling has got the link
	form.Name = cmp.Or(in.GetName(), form.GetName())

	holder, err := holderOf(tx, form.GetEmail())
	switch {
	case err != nil:
		return nil, err
	case holder == nil:
	case holder.GetEmailConfirmed():
		return refuse(pb.Outcome_INVALID_LINK)
	case holder.device(link.GetDevice()) != nil: // its owner has probably forgotten it, and would not want to lose it
		return nil, errTaken("email", "you have used an account with this address here before; log in, or reset your password")
	default:
		if err := holder.displace(); err != nil {
			return nil, err
		}
	}
	box.SignUps = nil // the buckets stay, or they would show that an account has been created
	pb.Mailboxes(tx).Update(box, txn.AllFields)

	a := newAccount(tx, form)
	a.addLink(pb.Link_USED, link.GetHash(), a.GetEmail())
	out := a.begin(in.GetLogin())
	out.Displaced = holder != nil
	return f.create(a, out, form.GetDetails())
}
