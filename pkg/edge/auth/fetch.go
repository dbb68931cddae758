package auth

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
)

const (
	// requestTimeout limits each request to an issuer. It is short, because a request that hangs delays the next fetch.
	requestTimeout = 5 * time.Second
	maxRedirects   = 5
	// maxDocument is the maximum size of a key set or a discovery document, in bytes.
	maxDocument = 1 << 20
)

func isURL(s string) bool { return strings.HasPrefix(s, "http:") || strings.HasPrefix(s, "https:") }

// checkURL rejects a URL whose contents are open to tampering in transit.
func checkURL(text string) error {
	u, err := url.Parse(text)
	if err != nil || u.Host == "" {
		return fmt.Errorf("%.200q is not a URL", text)
	}
	ip := net.ParseIP(u.Hostname())
	if u.Scheme != "https" && u.Hostname() != "localhost" && (ip == nil || !ip.IsLoopback()) {
		return fmt.Errorf("keys from %s could be tampered with in transit; use https", u.Host)
	}
	return nil
}

// checkReferral is like checkURL for a URL to which the one at from has referred. It also keeps a remote issuer from
// directing the edge to the services on its own machine.
func checkReferral(from, to string) error {
	if err := checkURL(to); err != nil {
		return err
	}
	if strings.HasPrefix(from, "https:") && !strings.HasPrefix(to, "https:") {
		return errors.New("an https URL must not refer to a plain http one")
	}
	return nil
}

// newWebClient returns the client for requests to issuers. transport may be nil.
func newWebClient(transport http.RoundTripper) *http.Client {
	if transport == nil {
		// Fetches are rare, and an idle connection may have been dropped without notice.
		transport = &http.Transport{Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true}
	}
	return &http.Client{Timeout: requestTimeout, Transport: transport, CheckRedirect: func(r *http.Request, via []*http.Request) error {
		if len(via) > maxRedirects {
			return fmt.Errorf("more than %d redirects", maxRedirects)
		}
		return checkReferral(via[len(via)-1].URL.String(), r.URL.String())
	}}
}

// fetchKeys returns the current keys of an issuer. It repeats the discovery each time, because the keys may move.
func fetchKeys(ctx context.Context, web *http.Client, c Issuer) (keySet, error) {
	address := c.JWKS
	if address == "" {
		var err error
		if address, err = discover(ctx, web, c.URL); err != nil {
			return nil, err
		}
	}
	data, err := get(ctx, web, address)
	if err != nil {
		return nil, err
	}
	return parseKeySet(data)
}

func readKeys(path string) (keySet, error) {
	data, err := reload.ReadText(path)
	if err != nil {
		return nil, err
	}
	keys, err := parseKeySet(data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return keys, nil
}

// discover returns the URL of an issuer's key set, as specified by OpenID Connect Discovery 1.0, section 4.
func discover(ctx context.Context, web *http.Client, issuer string) (string, error) {
	data, err := get(ctx, web, strings.TrimSuffix(issuer, "/")+"/.well-known/openid-configuration")
	if err != nil {
		return "", err
	}
	var document struct {
		Issuer string `json:"issuer"`
		JWKS   string `json:"jwks_uri"`
	}
	if err := json.Unmarshal(data, &document); err != nil {
		return "", fmt.Errorf("the discovery document is not valid: %w", err)
	}
	if document.Issuer != issuer {
		return "", fmt.Errorf("the discovery document is for the issuer %.200q, which must be exactly the configured URL", document.Issuer)
	}
	if err := checkReferral(issuer, document.JWKS); err != nil {
		return "", fmt.Errorf("jwks_uri of the discovery document: %w", err)
	}
	return document.JWKS, nil
}

// get returns the document at a URL. Its errors omit the URL's user and query, which may hold credentials.
func get(ctx context.Context, web *http.Client, address string) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return nil, err
	}
	request.Header.Set("Cache-Control", "no-cache") // a cached key set may lack the newest key
	data, err := send(web, request)
	if err != nil {
		return nil, fmt.Errorf("GET %s%s: %w", request.URL.Host, request.URL.Path, err)
	}
	return data, nil
}

func send(web *http.Client, request *http.Request) ([]byte, error) {
	response, err := web.Do(request)
	if err != nil {
		return nil, errors.Unwrap(err) // always a *url.Error, whose text has the whole URL
	}
	defer func() { _ = response.Body.Close() }()
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("HTTP status %d", response.StatusCode)
	}
	data, err := io.ReadAll(io.LimitReader(response.Body, maxDocument+1))
	if len(data) > maxDocument {
		return nil, fmt.Errorf("the response is larger than %d bytes", maxDocument)
	}
	return data, err
}
