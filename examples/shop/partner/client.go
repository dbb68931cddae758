// Package partner is a client for the third-party services that the shop uses: a payment provider
// and a mail service. Fake simulates both.
package partner

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"time"

	shopv1 "github.com/rocketcycle/rocketcycle/examples/shop/proto/shop/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Client calls the partner services at URL. Every request has an idempotency key, so it takes
// effect only once even if it is retried.
type Client struct {
	URL string
	// Secret is the key with which the provider signs its webhooks.
	Secret string
}

// Charge is a request to charge a card.
type Charge struct {
	Order  string `json:"order"`
	Amount int64  `json:"amount"`
	Card   string `json:"card"`
}

// Charge charges a card. If the payment is pending, the provider later calls the shop's webhook. A card that is
// declined at once fails with errcode.FailedPrecondition; any other error can be retried.
//
// If the provider knows the key, it makes no new charge, and Charge returns the earlier one in its current state.
// The caller must check that its order and amount are the ones that it has asked for.
func (c Client) Charge(ctx context.Context, key string, in Charge) (*shopv1.Payment, error) {
	out, err := c.call(ctx, http.MethodPost, "/charges", key, in)
	if out.Replayed { // the response is the original one, even if the payment has been decided or refunded since
		return c.Lookup(ctx, out.ID)
	}
	return out.payment(), err
}

// Lookup returns a payment in its current state. An unknown payment fails with errcode.FailedPrecondition.
func (c Client) Lookup(ctx context.Context, id string) (*shopv1.Payment, error) {
	out, err := c.call(ctx, http.MethodGet, "/charges?id="+url.QueryEscape(id), rand.Text(), nil)
	if err != nil && txn.CodeOf(err) != errcode.FailedPrecondition {
		err = txn.Errorf(errcode.Unavailable, "the payment provider is unavailable; try again later")
	}
	return out.payment(), err
}

// Refund refunds the charge made with key, unless it is for another order. If that charge is pending or has not
// arrived yet, it will be declined.
func (c Client) Refund(ctx context.Context, key, order string) error {
	_, err := c.call(ctx, http.MethodDelete, "/charges", key, Charge{Order: order})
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
	// Order, Amount and State are set for a payment.
	Order  string              `json:"order"`
	Amount int64               `json:"amount"`
	State  shopv1.PaymentState `json:"state"`
	// Replayed marks a copy of the response to an earlier request with the same key.
	Replayed bool `json:"replayed"`
	// Refused, if not empty, is the reason why the request was permanently rejected.
	Refused string `json:"refused"`
}

func (a answer) payment() *shopv1.Payment {
	return &shopv1.Payment{Id: a.ID, State: a.State, OrderId: a.Order, Amount: a.Amount}
}

// partners is the HTTP client for the partner services. Its timeout abandons requests that hang.
var partners = &http.Client{Timeout: 5 * time.Second}

func (c Client) call(ctx context.Context, method, path, key string, in any) (out answer, err error) {
	body, err := json.Marshal(in)
	if err != nil {
		return answer{}, err
	}
	request, err := http.NewRequestWithContext(ctx, method, c.URL+path, bytes.NewReader(body))
	if err != nil {
		return answer{}, err
	}
	request.Header.Set("Idempotency-Key", key)
	response, err := partners.Do(request)
	if err != nil {
		return answer{}, err
	}
	defer func() { _ = response.Body.Close() }()
	if response.StatusCode != http.StatusOK {
		return answer{}, fmt.Errorf("%s %s: %s", method, path, response.Status)
	}
	if err := json.NewDecoder(response.Body).Decode(&out); err != nil {
		return answer{}, fmt.Errorf("%s %s: %w", method, path, err)
	}
	switch {
	case out.Key != key: // a duplicate response to an earlier request
		return answer{}, fmt.Errorf("%s %s: the response is for %q, not %q", method, path, out.Key, key)
	case out.Refused != "":
		return answer{}, txn.Errorf(errcode.FailedPrecondition, "%s", out.Refused)
	}
	return out, nil
}
