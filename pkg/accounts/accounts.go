package accounts

import (
	"cmp"
	"strings"

	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/mail"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// issuer qualifies the names of users. Owner fields store it, so it must never change.
const issuer = "account"

// User describes an account.
type User struct {
	// ID is the user's name in owner fields and in txn.Caller: "account|" and a UUID. It never changes.
	ID string `json:"id"`
	// Email is the user's address, or empty. An international domain is in punycode.
	Email string `json:"email"`
	// Name is the name with which the user can log in, or empty.
	Name string `json:"name"`
	// EmailConfirmed is true if the user has shown that Email is theirs. It can be false for an address that staff have
	// entered, or that version 0.1.0 has stored.
	EmailConfirmed bool `json:"email_confirmed"`
	// HasPassword is false if the user logs in only with a provider.
	HasPassword bool `json:"has_password"`
	// Disabled is true if the user cannot log in.
	Disabled bool `json:"-"`
}

// Add adds accounts to an application, after its own Concerns and services. Their mail goes through app.Mail, which Add
// sets to mail.FromEnv() if it is nil.
func Add(app *platform.Application, cfg Config) {
	if app.Mail == nil {
		app.Mail = mail.FromEnv()
	}
	f := functions{onSignUp: cfg.OnSignUp, onDelete: cfg.OnDelete, maxLoginAge: cmp.Or(cfg.MaxLoginAge, defaultMaxLoginAge)}
	definition := pb.NewAccountService(staff{f})
	definition.Functions = append(definition.Functions, f.all()...)
	name, sender := app.Name, app.Mail
	definition.Open = func(host service.Host) (service.Opened, error) { return open(host, cfg, name, sender) }
	app.Concerns = append(app.Concerns,
		pb.NewUserAccount(validator{}), pb.NewRevocationPage(nil), pb.NewMailbox(nil), pb.NewIdentityOwner(nil))
	app.Services = append(app.Services, definition)
}

// Read returns a user within a function, given a User.ID such as tx.Caller().Name. If there is none, the error has
// errcode.NotFound. A refresh changes the account, so a live query that calls Read runs again every few minutes.
func Read(tx txn.Tx, id string) (User, error) {
	a, err := readUser(tx, id)
	if err != nil {
		return User{}, err
	}
	return userOf(a.user()), nil
}

// FindByEmail returns the user who has confirmed an address, within a function. If there is none, the error has
// errcode.NotFound. A function that passes this on to an end user reveals who has an account.
func FindByEmail(tx txn.Tx, email string) (User, error) {
	email = strings.TrimSpace(email)
	if isEmail(email) && isUnambiguous(email) { // any other may be a stranger's mailbox with the same normal form
		a, err := holderOf(tx, email)
		if err != nil {
			return User{}, err
		}
		if a != nil && a.GetEmailConfirmed() {
			return userOf(a.user()), nil
		}
	}
	return User{}, txn.Errorf(errcode.NotFound, "no user has confirmed this address")
}

// SetDisabled disables or enables an account within a function. Disabling it ends all its logins.
func SetDisabled(tx txn.Tx, id string, disabled bool) error {
	a, err := readUser(tx, id)
	if err != nil {
		return err
	}
	return a.setDisabled(disabled)
}

// Delete ends all logins of an account and deletes it, within a function. It does not call Config.OnDelete.
func Delete(tx txn.Tx, id string) error {
	a, err := readUser(tx, id)
	if err != nil {
		return err
	}
	return a.delete()
}

func readUser(tx txn.Tx, id string) (*account, error) {
	key, ok := strings.CutPrefix(id, issuer+"|")
	if !ok || key == "" {
		return nil, txn.Errorf(errcode.NotFound, "the user %q has no account", id)
	}
	return readAccount(tx, key)
}

// keyOf returns the key of a user's account.
func keyOf(id string) string { return strings.TrimPrefix(id, issuer+"|") }

func userOf(u *pb.User) User {
	return User{
		ID: u.GetId(), Email: u.GetEmail(), Name: u.GetName(),
		EmailConfirmed: u.GetEmailConfirmed(), HasPassword: u.GetHasPassword(), Disabled: u.GetDisabled(),
	}
}
