package partner

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"sync"

	shopv1 "github.com/rocketcycle/rocketcycle/examples/shop/proto/shop/v1"
)

// Faults holds the probability, from 0 to 1, of each fault that Fake injects.
type Faults struct {
	// Fail makes a request return an error without taking effect.
	Fail float64 `json:"fail"`
	// Hang makes a request take effect but never get a response.
	Hang float64 `json:"hang"`
	// Twice sends the response twice, so the next request may receive the duplicate.
	Twice float64 `json:"twice"`
}

// Done records the effect of a request.
type Done struct {
	ID       string              `json:"id"`
	Charge   *Charge             `json:"charge,omitempty"`
	State    shopv1.PaymentState `json:"state,omitempty"`
	Refunded bool                `json:"refunded,omitempty"`
	Mail     *Mail               `json:"mail,omitempty"`
}

// Paid reports whether the shop has received, and kept, the money of a charge.
func (d Done) Paid() bool { return d.State == shopv1.PaymentState_SUCCEEDED && !d.Refunded }

// Fake is a payment provider and mail service that injects faults on demand and records the effect
// of each request. It is safe for concurrent use.
//
// Like a real provider, it responds to a known idempotency key with its original response, whatever has
// happened to the payment since. Like some, it does not compare the two requests.
//
//	PUT /faults {"fail": 0.5}   set the fault probabilities
//	GET /done                   list effects by service and idempotency key
//	POST /charges               charge a card; the card "empty" is declined, and "slow" is pending
//	GET /charges?id=1           look up a payment
//	POST /decisions {"approve": true, "webhook": URL}
//	                            decide all pending payments, and call the webhook for each
//	DELETE /charges             refund an order's charge, or decline it if it arrives later
//	POST /mails                 send an email
type Fake struct {
	mu     sync.Mutex
	faults Faults
	done   map[string]Done
	file   string // where done is saved; empty if it is kept only in memory
}

// OpenFake returns a Fake that keeps the recorded effects in a file, so that it remembers payments across
// restarts as a real provider does. The file is created when the first effect is recorded.
func OpenFake(file string) (*Fake, error) {
	f := &Fake{file: file, done: map[string]Done{}}
	data, err := os.ReadFile(file)
	if err == nil {
		err = json.Unmarshal(data, &f.done)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("read %s: %w", file, err)
	}
	return f, nil
}

// record stores an effect. The caller must hold f.mu.
func (f *Fake) record(at string, d Done) {
	if f.done == nil {
		f.done = map[string]Done{}
	}
	f.done[at] = d
	if f.file == "" {
		return
	}
	if err := f.save(); err != nil {
		slog.Error("cannot save the fake partners' state; a restart will lose it", "error", err)
	}
}

// save replaces the file atomically. The caller must hold f.mu.
func (f *Fake) save() error {
	data, err := json.Marshal(f.done)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(f.file), 0o700); err != nil {
		return err
	}
	if err := os.WriteFile(f.file+".new", data, 0o600); err != nil {
		return err
	}
	return os.Rename(f.file+".new", f.file)
}

// Done returns the recorded effects, by service and idempotency key.
func (f *Fake) Done() map[string]Done {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.done)
}

// SetFaults sets the fault probabilities for subsequent requests.
func (f *Fake) SetFaults(faults Faults) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.faults = faults
}

// Decide approves or declines all pending payments, and returns their ids. Pass them to [Notify].
func (f *Fake) Decide(approve bool) (ids []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for at, d := range f.done {
		if d.Charge == nil || d.State != shopv1.PaymentState_PENDING || d.Refunded {
			continue
		}
		d.State = shopv1.PaymentState_DECLINED
		if approve {
			d.State = shopv1.PaymentState_SUCCEEDED
		}
		f.record(at, d)
		ids = append(ids, d.ID)
	}
	return ids
}

// ServeHTTP implements http.Handler.
func (f *Fake) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var faults Faults
	var d Done
	var decision struct {
		Approve bool   `json:"approve"`
		Webhook string `json:"webhook"`
	}
	in := map[string]any{
		"PUT /faults": &faults, "POST /decisions": &decision, "POST /charges": &d.Charge, "DELETE /charges": &d.Charge,
		"POST /mails": &d.Mail,
	}
	request := r.Method + " " + r.URL.Path
	switch into, ok := in[request]; {
	case request == "GET /done":
		_ = json.NewEncoder(w).Encode(f.Done())
	case request == "GET /charges":
		f.answer(w, r, func(key string) answer { return f.lookup(key, r.URL.Query().Get("id")) })
	case !ok:
		http.NotFound(w, r)
	case json.NewDecoder(r.Body).Decode(into) != nil, r.URL.Path == "/charges" && d.Charge == nil:
		http.Error(w, "invalid JSON body", http.StatusBadRequest)
	case request == "PUT /faults":
		f.SetFaults(faults)
	case request == "POST /decisions":
		for _, id := range f.Decide(decision.Approve) {
			if err := Notify(r.Context(), decision.Webhook, id); err != nil {
				http.Error(w, err.Error(), http.StatusBadGateway)
				return
			}
		}
	default:
		d.Refunded = r.Method == http.MethodDelete
		f.answer(w, r, func(key string) answer { return f.do(r.URL.Path, key, d) })
	}
}

// answer executes a request and writes the response, injecting faults at random.
func (f *Fake) answer(w http.ResponseWriter, r *http.Request, execute func(key string) answer) {
	f.mu.Lock()
	faults, luck := f.faults, rand.Float64() //nolint:gosec // not security-sensitive
	f.mu.Unlock()
	if luck < faults.Fail {
		http.Error(w, "out of order", http.StatusServiceUnavailable)
		return
	}
	text, err := json.Marshal(execute(r.Header.Get("Idempotency-Key")))
	luck -= faults.Fail
	switch {
	case err != nil:
		http.Error(w, err.Error(), http.StatusInternalServerError)
	case luck < faults.Hang+faults.Twice:
		conn, out, err := http.NewResponseController(w).Hijack()
		if err != nil {
			return
		}
		defer func() { _ = conn.Close() }()
		if luck < faults.Hang {
			// Wait until the client disconnects. The request's context would miss that if the client sent more data first.
			_, _ = io.Copy(io.Discard, conn)
			return
		}
		for range 2 {
			_, _ = fmt.Fprintf(out, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(text), text)
		}
		_ = out.Flush()
	default:
		_, _ = w.Write(text)
	}
}

// do executes a charge, refund or mail request, at most once per key.
func (f *Fake) do(service, key string, d Done) answer {
	f.mu.Lock()
	defer f.mu.Unlock()
	at := service + " " + key
	before := f.done[at]
	switch {
	case d.Refunded && before.Charge != nil && before.Charge.Order != d.Charge.Order:
		return answer{Key: key} // this order has nothing to refund
	case d.Refunded:
		d.ID, d.Charge, d.State = before.ID, before.Charge, before.State // empty if the charge has not arrived yet
	case before.ID != "":
		before.State = initialState(before.Charge)
		out := before.answer(key)
		out.Replayed = true
		return out
	case before.Refunded || d.Charge != nil && d.Charge.Card == "empty":
		return answer{Key: key, Refused: "the card was refused"}
	default:
		d.ID, d.State = fmt.Sprint(len(f.done)+1), initialState(d.Charge)
	}
	f.record(at, d)
	return d.answer(key)
}

// initialState returns the state in which a charge begins. c is nil for a mail.
func initialState(c *Charge) shopv1.PaymentState {
	if c == nil || c.Card == "slow" {
		return shopv1.PaymentState_PENDING
	}
	return shopv1.PaymentState_SUCCEEDED
}

func (d Done) answer(key string) answer {
	out := answer{Key: key, ID: d.ID, State: d.State}
	if d.Charge != nil {
		out.Order, out.Amount = d.Charge.Order, d.Charge.Amount
	}
	return out
}

// lookup returns a payment in its current state.
func (f *Fake) lookup(key, id string) answer {
	for _, d := range f.Done() {
		if d.Charge == nil || d.ID != id {
			continue
		}
		if d.Refunded {
			d.State = shopv1.PaymentState_REFUNDED
		}
		return d.answer(key)
	}
	return answer{Key: key, Refused: "the payment provider does not know this payment"}
}
