package accounts

import (
	"bytes"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// The names of the functions, which are stored in the log.
const (
	signUpFunction   = "rkcy.accounts.v1.SignUp"
	lookupFunction   = "rkcy.accounts.v1.Lookup"
	passwordFunction = "rkcy.accounts.v1.UsePassword" //nolint:gosec // a name, not a credential
	refreshFunction  = "rkcy.accounts.v1.Refresh"
	logOutFunction   = "rkcy.accounts.v1.LogOut"
	mailFunction     = "rkcy.accounts.v1.AddLink"
	linkFunction     = "rkcy.accounts.v1.UseLink"
)

const (
	resetLifetime   = time.Hour
	confirmLifetime = 24 * time.Hour
)

// functions has the transactions behind the routes. No client can call them, so they trust the edge. They get and return
// only hashes, because their requests and results are recorded.
type functions struct {
	onSignUp func(txn.Tx, User, map[string]string) error
	onDelete func(txn.Tx, User) error
}

func (f functions) all() []txn.Function {
	lookup := txn.NewFunction(lookupFunction, f.lookup)
	lookup.ReadOnly = true
	return []txn.Function{
		lookup,
		txn.NewFunction(signUpFunction, f.signUp),
		txn.NewFunction(passwordFunction, f.usePassword),
		txn.NewFunction(refreshFunction, f.refresh),
		txn.NewFunction(logOutFunction, f.logOut),
		txn.NewFunction(mailFunction, f.addLink),
		txn.NewFunction(linkFunction, f.useLink),
	}
}

func stepOf(function string, in proto.Message) txn.TypedStep[*pb.Outcome] {
	return txn.Invoke[*pb.Outcome](txn.Function{Name: function, ReadOnly: function == lookupFunction}, in)
}

// refuseIfMissing turns the error of reading an account into the result of a function.
func refuseIfMissing(err error, refusal pb.Outcome_Refusal) (*pb.Outcome, error) {
	if txn.CodeOf(err) == errcode.NotFound {
		return &pb.Outcome{Refusal: refusal}, nil
	}
	return nil, err
}

func tooMany(wait time.Duration) *pb.Outcome {
	return &pb.Outcome{Refusal: pb.Outcome_TOO_MANY_ATTEMPTS, WaitMs: wait.Milliseconds()} //nolint:forbidigo // errTooMany rounds up
}

func (f functions) signUp(tx txn.Tx, in *pb.SignUpInput) (*pb.Outcome, error) {
	if err := checkFree(tx, "email", in.GetEmail(), ""); err != nil {
		return nil, err
	}
	if err := checkFree(tx, "name", "", in.GetName()); err != nil {
		return nil, err
	}
	a := &account{tx: tx, UserAccount: &pb.UserAccount{
		Id: tx.NewKey(), Email: in.GetEmail(), Name: in.GetName(), PasswordHash: in.GetPasswordHash(),
	}}
	out := a.begin(in.GetLogin())
	out.User = a.user()
	if _, err := pb.UserAccounts(tx).Create(a.UserAccount).Get(); err != nil {
		return nil, err
	}
	if f.onSignUp == nil {
		return out, nil
	}
	return out, f.onSignUp(tx, userOf(out.GetUser()), in.GetDetails())
}

// checkFree returns an error if an address or a name is taken. The error of a create would not be fit for a user.
func checkFree(tx txn.Tx, field, email, name string) error {
	if email == "" && name == "" {
		return nil
	}
	switch _, err := findAccount(tx, email, name); {
	case err == nil:
		return txn.Errorf(errcode.AlreadyExists, "an account with this %s already exists", field).With(errdetail.Field, field)
	case txn.CodeOf(err) == errcode.NotFound:
		return nil
	default:
		return err
	}
}

// lookup returns what the edge needs to check a password.
func (functions) lookup(tx txn.Tx, in *pb.LookupInput) (*pb.Outcome, error) {
	var a *account
	var err error
	if token := in.GetToken(); token != nil {
		a, err = readAccount(tx, token.GetAccount())
		if err != nil {
			return refuseIfMissing(err, pb.Outcome_NOT_LOGGED_IN)
		}
		if _, current := a.login(token); !current {
			return &pb.Outcome{Refusal: pb.Outcome_NOT_LOGGED_IN}, nil
		}
	} else {
		a, err = findAccount(tx, in.GetEmail(), in.GetName())
		if err != nil {
			return refuseIfMissing(err, pb.Outcome_NONE) // the edge takes as long to refuse it as for a wrong password
		}
	}
	return &pb.Outcome{
		User: a.user(), PasswordHash: a.GetPasswordHash(), KnownDevice: a.device(in.GetDevice()) != nil,
		WaitMs: a.guesses(in.GetDevice()).wait(tx.Now()).Milliseconds(), //nolint:forbidigo // errTooMany rounds up
	}, nil
}

// usePassword counts a wrong password. For the right one, it logs in, changes the password or deletes the account.
func (f functions) usePassword(tx txn.Tx, in *pb.PasswordInput) (*pb.Outcome, error) {
	guess := in.GetGuess()
	a, err := readAccount(tx, guess.GetAccount())
	if err != nil {
		return refuseIfMissing(err, pb.Outcome_WRONG_CREDENTIALS)
	}
	guesses := a.guesses(guess.GetDevice())
	// Any number of guesses may have passed the lookup at once. Those beyond the limit must not learn their verdict.
	if wait := guesses.wait(tx.Now()); wait > 0 {
		return tooMany(wait), nil
	}
	// The password may have been changed while the edge was comparing it.
	if !guess.GetCorrect() || !bytes.Equal(guess.GetComparedWith(), hashOf(a.GetPasswordHash())) {
		guesses.take(tx.Now())
		return a.save(&pb.Outcome{Refusal: pb.Outcome_WRONG_CREDENTIALS})
	}
	if a.GetDisabled() {
		return &pb.Outcome{Refusal: pb.Outcome_ACCOUNT_DISABLED}, nil
	}
	if in.GetLogin() == nil {
		if a.mayBeReclaimed() {
			return nil, txn.Errorf(errcode.FailedPrecondition,
				"someone has asked to reset this account's password; confirm your address first, or try again in an hour")
		}
		err := f.delete(a)
		return &pb.Outcome{Ended: a.ended}, err
	}
	if hash := in.GetNewPasswordHash(); hash != "" {
		a.setPassword(hash)
	}
	return a.save(a.begin(in.GetLogin()))
}

func (f functions) delete(a *account) error {
	if f.onDelete != nil {
		if err := f.onDelete(a.tx, userOf(a.user())); err != nil {
			return err
		}
	}
	return a.delete()
}

func (functions) refresh(tx txn.Tx, in *pb.RefreshInput) (*pb.Outcome, error) {
	a, err := readAccount(tx, in.GetToken().GetAccount())
	if err != nil {
		return refuseIfMissing(err, pb.Outcome_NOT_LOGGED_IN)
	}
	login, current := a.login(in.GetToken())
	if login == nil {
		return &pb.Outcome{Refusal: pb.Outcome_NOT_LOGGED_IN}, nil
	}
	if !current { // two clients have had this login, and we cannot tell which is the thief
		a.end(login)
		return a.save(&pb.Outcome{Refusal: pb.Outcome_NOT_LOGGED_IN})
	}
	refreshes := storedBucket{refreshRate(), &login.RefreshesFullAt}
	if wait := refreshes.wait(tx.Now()); wait > 0 {
		return tooMany(wait), nil
	}
	refreshes.take(tx.Now())
	out := a.grantAccess(login)
	out.Rotated = a.rotate(login, in.GetToken().GetRefresh(), in.GetNext())
	return a.save(out)
}

func (functions) logOut(tx txn.Tx, in *pb.LogOutInput) (*pb.Outcome, error) {
	a, err := readAccount(tx, in.GetToken().GetAccount())
	if err != nil {
		return refuseIfMissing(err, pb.Outcome_NOT_LOGGED_IN)
	}
	login, current := a.login(in.GetToken())
	if login == nil {
		return &pb.Outcome{Refusal: pb.Outcome_NOT_LOGGED_IN}, nil
	}
	a.end(login)
	if !current {
		return a.save(&pb.Outcome{Refusal: pb.Outcome_NOT_LOGGED_IN})
	}
	if in.GetEverywhere() {
		a.endAll()
	}
	return a.save(&pb.Outcome{})
}

// addLink stores the hash of a link. Its result has a user only if the edge is to send that link.
func (functions) addLink(tx txn.Tx, in *pb.MailInput) (*pb.Outcome, error) {
	var a *account
	var err error
	lifetime, limit := resetLifetime, resetRate()
	if in.GetPurpose() == pb.Link_RESET {
		a, err = findAccount(tx, in.GetEmail(), "")
	} else {
		lifetime, limit = confirmLifetime, confirmRate()
		a, err = readAccount(tx, in.GetAccount())
	}
	if err != nil {
		return refuseIfMissing(err, pb.Outcome_NONE)
	}
	mails := storedBucket{limit, &a.MailsFullAt}
	needless := in.GetPurpose() == pb.Link_CONFIRM && a.GetEmailConfirmed()
	if a.GetEmail() == "" || a.GetDisabled() || needless || mails.wait(tx.Now()) > 0 {
		return &pb.Outcome{}, nil
	}
	mails.take(tx.Now())
	a.removeLink(in.GetPurpose())
	a.Links = append(a.Links, &pb.Link{
		Purpose: in.GetPurpose(), Hash: in.GetHash(), Email: a.GetEmail(), Expires: timestamppb.New(tx.Now().Add(lifetime)),
	})
	return a.save(&pb.Outcome{})
}

// useLink confirms an address. With the link of a reset, it also sets the password and logs in.
func (functions) useLink(tx txn.Tx, in *pb.LinkInput) (*pb.Outcome, error) {
	a, err := readAccount(tx, in.GetAccount())
	if err != nil {
		return refuseIfMissing(err, pb.Outcome_INVALID_LINK)
	}
	purpose := pb.Link_CONFIRM
	if in.GetNewPasswordHash() != "" {
		purpose = pb.Link_RESET
	}
	matches := func(l *pb.Link) bool {
		return a.isValid(l) && l.GetPurpose() == purpose && bytes.Equal(l.GetHash(), in.GetHash())
	}
	if a.GetDisabled() || !slices.ContainsFunc(a.GetLinks(), matches) {
		return &pb.Outcome{Refusal: pb.Outcome_INVALID_LINK}, nil
	}
	a.EmailConfirmed = true
	a.removeLink(pb.Link_CONFIRM)
	if purpose == pb.Link_CONFIRM {
		return a.save(&pb.Outcome{})
	}
	a.setPassword(in.GetNewPasswordHash())
	return a.save(a.begin(in.GetLogin()))
}

// staff implements pb.AccountServiceHandler.
type staff struct{ functions functions }

// Disable implements pb.AccountServiceHandler.
func (staff) Disable(tx txn.Tx, in *pb.AccountRequest) (*pb.User, error) {
	return change(tx, in, func(a *account) error { return a.setDisabled(true) })
}

// Enable implements pb.AccountServiceHandler.
func (staff) Enable(tx txn.Tx, in *pb.AccountRequest) (*pb.User, error) {
	return change(tx, in, func(a *account) error { return a.setDisabled(false) })
}

// Delete implements pb.AccountServiceHandler.
func (s staff) Delete(tx txn.Tx, in *pb.AccountRequest) (*pb.User, error) {
	return change(tx, in, s.functions.delete)
}

func change(tx txn.Tx, in *pb.AccountRequest, apply func(*account) error) (*pb.User, error) {
	a, err := readAccount(tx, keyOf(in.GetId()))
	if err != nil {
		return nil, err
	}
	err = apply(a)
	return a.user(), err
}
