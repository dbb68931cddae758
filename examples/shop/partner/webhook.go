package partner

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
)

// FakeSecret is the key with which the fake provider signs its webhooks.
const FakeSecret = "fake"

const signatureHeader = "X-Signature"

func sign(secret string, body []byte) string {
	mac := hmac.New(sha256.New, []byte(secret))
	mac.Write(body)
	return hex.EncodeToString(mac.Sum(nil))
}

// Verify returns the id of the payment that a call of the webhook is about, if the provider has signed the call.
func (c Client) Verify(r *http.Request) (id string, ok bool) {
	body, err := io.ReadAll(r.Body)
	if err != nil || c.Secret == "" || !hmac.Equal([]byte(r.Header.Get(signatureHeader)), []byte(sign(c.Secret, body))) {
		return "", false
	}
	var event struct {
		PaymentID string `json:"payment_id"`
	}
	err = json.Unmarshal(body, &event)
	return event.PaymentID, err == nil
}

// Notify calls the shop's webhook for a payment, as the fake provider, and retries until the shop accepts the call or ctx is done.
func Notify(ctx context.Context, webhook, id string) error {
	body := fmt.Sprintf(`{"payment_id": %q}`, id)
	for {
		request, err := http.NewRequestWithContext(ctx, http.MethodPost, webhook, strings.NewReader(body))
		if err != nil {
			return err
		}
		request.Header.Set("Content-Type", "application/json")
		request.Header.Set(signatureHeader, sign(FakeSecret, []byte(body)))
		response, err := partners.Do(request)
		if err == nil {
			if _ = response.Body.Close(); response.StatusCode == http.StatusOK {
				return nil
			}
			err = errors.New(response.Status)
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("webhook for payment %s: %w", id, err)
		case <-time.After(200 * time.Millisecond):
		}
	}
}
