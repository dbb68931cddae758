package accounts

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// EnvKeyFile is the environment variable that holds the default of Config.KeyFile.
const EnvKeyFile = "ACCOUNTS_KEY_FILE"

const (
	envPublicURL       = "PUBLIC_URL"
	defaultMaxLoginAge = 90 * 24 * time.Hour
)

// Config configures the accounts of an application. The zero value takes its settings from the environment.
type Config struct {
	// OnSignUp, if set, runs in the transaction that creates an account, for example to create a profile. For a sign-up
	// with an address, that is when its link is opened. It refuses the sign-up by returning a txn.Error, which the client
	// gets. details comes unchecked from the client, and is recorded in the log. It is empty if a reset creates the
	// account. The transaction has no caller.
	OnSignUp func(tx txn.Tx, user User, details map[string]string) error
	// OnDelete, if set, runs in the transaction in which a user or an admin deletes an account, and can refuse that.
	OnDelete func(tx txn.Tx, user User) error
	// NamesOnly refuses sign-ups with an address. Only then does an edge start without mail outside development.
	NamesOnly bool
	// Send, if set, sends each mail in place of the application's mail.Sender, for example in another language. An edge
	// calls it in the background, and again after an error. It must not log the link or put it into a transaction. In
	// development, links are also printed.
	Send func(ctx context.Context, mail Mail) error
	// LinkURL is the address of the page that handles links, such as https://tickets.example/account. A link adds
	// "#confirm=TOKEN", "#reset=TOKEN" or "#provider=TOKEN". The default is the root of the variable PUBLIC_URL or, in
	// development, of the address at which the client has reached the edge.
	LinkURL string
	// Providers are the OpenID providers with which users can log in. If it is nil, they are taken from these variables:
	//
	//	GOOGLE_CLIENT_ID, GOOGLE_CLIENT_SECRET_FILE                for [Google]
	//	OIDC_ISSUER, OIDC_CLIENT_ID, OIDC_CLIENT_SECRET_FILE       for a provider with the name "oidc"
	//	OIDC_TITLE, OIDC_AUTHORITATIVE (separated by commas)       its optional fields
	Providers []Provider
	// MaxLoginAge is the time after which a user must log in again, however active. Default 90 days.
	MaxLoginAge time.Duration
	// KeyFile is the path of a file with the keys that sign access tokens, which edges read at startup. Each line is a
	// random key of at least 32 characters, and the first one signs. The default is the value of [EnvKeyFile] or, in
	// development, a file that is created automatically.
	KeyFile string
	// SignUpsPerHour limits the sign-ups of one IP address at one edge, and likewise its requests for mail. Default 100.
	SignUpsPerHour int
}

func (c Config) withDefaults() Config {
	c.SignUpsPerHour = cmp.Or(c.SignUpsPerHour, 100)
	if public := os.Getenv(envPublicURL); c.LinkURL == "" && public != "" {
		c.LinkURL = strings.TrimRight(public, "/") + "/"
	}
	if c.Providers == nil {
		c.Providers = providersFromEnv()
	}
	return c
}

func (c Config) validate(development, hasMail bool) error {
	var errs []error
	if c.SignUpsPerHour < 0 {
		errs = append(errs, errors.New("SignUpsPerHour must not be negative"))
	}
	if c.MaxLoginAge != 0 && c.MaxLoginAge < accessLifetime {
		errs = append(errs, fmt.Errorf("MaxLoginAge is %v, but must be at least %v", c.MaxLoginAge, accessLifetime))
	}
	if !development && !hasMail && !c.NamesOnly {
		errs = append(errs, errors.New("a sign-up with an address needs mail; set SMTP_ADDR and SMTP_FROM, "+
			"or let users sign up by name with NamesOnly in accounts.Config"))
	}
	if hasMail || len(c.Providers) > 0 || !c.NamesOnly {
		errs = append(errs, checkLinkURL(c.LinkURL, development))
	}
	return errors.Join(errs...)
}

func checkLinkURL(link string, development bool) error {
	const remedy = "set " + envPublicURL + " to the address at which users open the application, such as https://tickets.example"
	u, err := url.Parse(link)
	switch {
	case link == "" && development:
		return nil
	case link == "":
		return errors.New("links need the address of a page; " + remedy)
	case err != nil || u.Scheme == "" || u.Host == "" || strings.Contains(link, "#"):
		return fmt.Errorf("links would lead to %q, which is not an absolute address without a #; correct LinkURL, or %s", link, remedy)
	case !development && isLoopback(u.Hostname()) && os.Getenv(envPublicURL) == "": // a program's fallback for development
		return fmt.Errorf("links would lead to %q, which no user can open; %s", link, remedy)
	}
	return nil
}

func isLoopback(host string) bool {
	ip, _ := netip.ParseAddr(host) // the zero value is not loopback
	return host == "localhost" || ip.IsLoopback()
}
