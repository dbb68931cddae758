// Package partner calls the services of others that the shop needs: a payment provider and a mail
// service. Fake stands in for both.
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

// Client calls the partners at a URL. Every request has an idempotency key: however often it is
// repeated, it takes effect once.
type Client struct{ URL string }

// Charge is what a card is charged with.
type Charge struct {
	Order  string `json:"order"`
	Amount int64  `json:"amount"`
	Card   string `json:"card"`
}

// Charge charges a card and returns the number of the payment. A card that is refused has
// errcode.FailedPrecondition; after any other error it is worth asking again.
func (c Client) Charge(ctx context.Context, key string, in Charge) (payment string, err error) {
	return c.call(ctx, http.MethodPost, "/charges", key, in)
}

// Refund gives back what was charged with a key, and makes sure that nothing will be.
func (c Client) Refund(ctx context.Context, key string) error {
	_, err := c.call(ctx, http.MethodDelete, "/charges", key, nil)
	return err
}

// Mail is a mail.
type Mail struct {
	Order string `json:"order"`
	To    string `json:"to"`
	Text  string `json:"text"`
}

// Send sends a mail.
func (c Client) Send(ctx context.Context, key string, in Mail) error {
	_, err := c.call(ctx, http.MethodPost, "/mails", key, in)
	return err
}

// answer is what the partners answer.
type answer struct {
	ID  string `json:"id"`
	Key string `json:"key"`
	// Refused says why it is not done, and never will be.
	Refused string `json:"refused"`
}

// partners answer within seconds, or not at all.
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
	case out.Key != key: // the answer to another request, which came twice
		return "", fmt.Errorf("%s %s: the answer is for %q, not %q", method, path, out.Key, key)
	case out.Refused != "":
		return "", txn.Errorf(errcode.FailedPrecondition, "%s", out.Refused)
	}
	return out.ID, nil
}
