// Package partner is a client for the third-party services that the shop uses: a payment provider
// and a mail service. Fake simulates both.
package partner

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Client calls the partner services at URL. Every request has an idempotency key, so it takes
// effect only once even if it is retried.
type Client struct{ URL string }

// Charge is a request to charge a card.
type Charge struct {
	Order  string `json:"order"`
	Amount int64  `json:"amount"`
	Card   string `json:"card"`
}

// Charge charges a card and returns the payment ID. A declined card fails with
// errcode.FailedPrecondition; any other error can be retried.
func (c Client) Charge(ctx context.Context, key string, in Charge) (payment string, err error) {
	return c.call(ctx, http.MethodPost, "/charges", key, in)
}

// Refund refunds the charge made with key. If that charge has not arrived yet, it will be declined.
func (c Client) Refund(ctx context.Context, key string) error {
	_, err := c.call(ctx, http.MethodDelete, "/charges", key, nil)
	return err
}

// Mail is an email message.
type Mail struct {
	Order string `json:"order"`
	To    string `json:"to"`
	Text  string `json:"text"`
}

// Send sends an email.
func (c Client) Send(ctx context.Context, key string, in Mail) error {
	_, err := c.call(ctx, http.MethodPost, "/mails", key, in)
	return err
}

// answer is the response body of the partner services.
type answer struct {
	ID  string `json:"id"`
	Key string `json:"key"`
	// Refused, if not empty, is the reason why the request was permanently rejected.
	Refused string `json:"refused"`
}

// partners is the HTTP client for the partner services. Its timeout abandons requests that hang.
var partners = &http.Client{Timeout: 5 * time.Second}

func (c Client) call(ctx context.Context, method, path, key string, in any) (id string, err error) {
	body, err := json.Marshal(in)
	if err != nil {
		return "", err
	}
	request, err := http.NewRequestWithContext(ctx, method, c.URL+path, bytes.NewReader(body))
	if err != nil {
		return "", err
	}
	request.Header.Set("Idempotency-Key", key)
	response, err := partners.Do(request)
	if err != nil {
		return "", err
	}
	defer func() { _ = response.Body.Close() }()
	var out answer
	if response.StatusCode != http.StatusOK {
		return "", fmt.Errorf("%s %s: %s", method, path, response.Status)
	}
	if err := json.NewDecoder(response.Body).Decode(&out); err != nil {
		return "", fmt.Errorf("%s %s: %w", method, path, err)
	}
	switch {
	case out.Key != key: // a duplicate response to an earlier request
		return "", fmt.Errorf("%s %s: the response is for %q, not %q", method, path, out.Key, key)
	case out.Refused != "":
		return "", txn.Errorf(errcode.FailedPrecondition, "%s", out.Refused)
	}
	return out.ID, nil
}
