package devtoken

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
)

const (
	// linkParameter is the query parameter in which a link carries the key.
	linkParameter = "dev_key"
	// cookieLifetime is long, so that a developer opens the link only once for each project.
	cookieLifetime = 365 * 24 * time.Hour

	// Remedy tells a caller without credentials how to become staff in development mode.
	Remedy = `in development, staff open a link from the "ready" line, or send the content of dev.key in the header x-api-key`
)

// Key returns the key, which makes a caller an admin in development mode. No response may contain it.
func (i *Issuer) Key() string { return string(i.key) }

// HasKey reports whether the credentials contain the key, or the cookie that a link has set.
func (i *Issuer) HasKey(c auth.Credentials) bool {
	if i.Mode == TokensOnly {
		return false
	}
	switch {
	case len(c.Authorization)+len(c.APIKey) > 1:
		return false
	case len(c.APIKey) == 1:
		return hmac.Equal([]byte(strings.TrimSpace(c.APIKey[0])), i.key)
	case len(c.Authorization) == 1: // a user's token must keep its rights in a browser that has the cookie
		token, _ := bearerToken(c.Authorization[0])
		return hmac.Equal([]byte(token), i.key)
	case len(c.Cookie) == 0:
		return false
	}
	want, r := i.cookie(), http.Request{Header: http.Header{"Cookie": c.Cookie}}
	got, err := r.Cookie(want.Name)
	return err == nil && hmac.Equal([]byte(got.Value), []byte(want.Value))
}

// cookie returns the cookie that stands for the key. Cookies ignore ports, so the edge and the portal share it, and each
// project needs a name of its own.
func (i *Issuer) cookie() *http.Cookie {
	return &http.Cookie{ //nolint:gosec // a development edge has no TLS
		Name: "rkcy-dev-" + i.derive("cookie name")[:8], Value: i.derive("cookie value"), Path: "/",
		MaxAge: int(cookieLifetime.Seconds()), HttpOnly: true, SameSite: http.SameSiteStrictMode,
	}
}

func (i *Issuer) derive(purpose string) string {
	mac := hmac.New(sha256.New, i.key)
	mac.Write([]byte(purpose))
	return hex.EncodeToString(mac.Sum(nil))
}

// Link returns the address of the first page at an origin. It carries the key, unless that is empty.
func Link(origin, key string) string {
	if key == "" {
		return origin
	}
	return origin + "/?" + url.Values{linkParameter: {key}}.Encode()
}

// OpenLink answers r if it is for a Link, and reports whether it is. It exchanges the key for a cookie, and redirects to the same
// page without the key, so that no page, handler or log sees that.
func (i *Issuer) OpenLink(w http.ResponseWriter, r *http.Request) bool {
	if r.URL.RawQuery == "" { // as in most requests, for which Query would still allocate
		return false
	}
	query := r.URL.Query()
	if !query.Has(linkParameter) {
		return false
	}
	w.Header().Set("Cache-Control", "no-store")
	if !i.HasKey(auth.Credentials{APIKey: query[linkParameter]}) {
		http.Error(w, `This link has the key of another data directory. Open the link in the latest "ready" line.`, http.StatusUnauthorized)
		return true
	}
	query.Del(linkParameter)
	// Two leading slashes would name another host.
	page := url.URL{Path: "/" + strings.TrimLeft(r.URL.Path, "/"), RawQuery: query.Encode()}
	http.SetCookie(w, i.cookie())
	http.Redirect(w, r, page.String(), http.StatusSeeOther)
	return true
}
