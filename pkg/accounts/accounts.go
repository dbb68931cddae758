package accounts

import (
	"context"
	"strings"

	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// EnvKeyFile is the environment variable that holds the default of Config.KeyFile.
const EnvKeyFile = "ACCOUNTS_KEY_FILE"

// issuer qualifies the names of users. Owner fields store it, so it must never change.
const issuer = "account"

// Config configures the accounts of an application. The zero value works, but sends no mail.
type Config struct {
	// OnSignUp, if set, runs in the transaction that creates an account, for example to create a profile. It refuses the
	// sign-up by returning a txn.Error, which the client gets. details comes unchecked from the client, and is recorded
	// in the log. The transaction has no caller.
	OnSignUp func(tx txn.Tx, user User, details map[string]string) error
	// OnDelete, if set, runs in the transaction in which a user or an admin deletes an account, and can refuse that.
	OnDelete func(tx txn.Tx, user User) error
	// Send, if set, mails a link. An edge calls it after it has responded, with a timeout of 30 s, and does not retry.
	// It must not log the link or put it into a transaction. In development, links are also printed.
	Send func(ctx context.Context, mail Mail) error
	// LinkURL is the address of the page that handles links, such as https://tickets.example/account. A link adds
	// "#confirm=TOKEN" or "#reset=TOKEN". Send requires it, except in development.
	LinkURL string
	// KeyFile is the path of a file with the keys that sign access tokens, which edges read at startup. Each line is a
	// random key of at least 32 characters, and the first one signs. The default is the value of [EnvKeyFile] or, in
	// development, a file that is created automatically.
	KeyFile string
	// SignUpsPerHour limits the sign-ups of one IP address at one edge, and likewise its requests for mail. Default 100.
	SignUpsPerHour int
}

// User describes an account.
type User struct {
	// ID is the user's name in owner fields and in txn.Caller: "account|" and a UUID. It never changes.
	ID string `json:"id"`
	// Email is the address as the user has typed it. It is empty if the user has only a name.
	Email string `json:"email"`
	// Name is the name with which the user can log in, or empty.
	Name string `json:"name"`
	// EmailConfirmed is true if the user has shown that Email is theirs, with a link. Until then, anyone may have typed it.
	EmailConfirmed bool `json:"email_confirmed"`
	// Disabled is true if the user cannot log in.
	Disabled bool `json:"-"`
}

// Mail is a link that the application is to send.
type Mail struct {
	// To is the recipient. Send the link to To.Email.
	To User
	// Reset is true if the link resets the password, and false if it confirms the address.
	Reset bool
	// Link can be used once. It is as secret as a password.
	Link string
}

// Add adds accounts to an application, after its own Concerns and services.
func Add(app *platform.Application, cfg Config) {
	f := functions{onSignUp: cfg.OnSignUp, onDelete: cfg.OnDelete}
	definition := pb.NewAccountService(staff{f})
	definition.Functions = append(definition.Functions, f.all()...)
	definition.Open = cfg.open
	app.Concerns = append(app.Concerns, pb.NewUserAccount(validator{}), pb.NewRevocationPage(nil))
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
	return User{ID: u.GetId(), Email: u.GetEmail(), Name: u.GetName(), EmailConfirmed: u.GetEmailConfirmed(), Disabled: u.GetDisabled()}
}
