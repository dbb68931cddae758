package partner

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"sync"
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
	ID       string  `json:"id"`
	Charge   *Charge `json:"charge,omitempty"`
	Refunded bool    `json:"refunded,omitempty"`
	Mail     *Mail   `json:"mail,omitempty"`
}

// Fake is a payment provider and mail service that injects faults on demand and records the effect
// of each request. It is safe for concurrent use.
//
//	PUT /faults {"fail": 0.5}   set the fault probabilities
//	GET /done                   list effects by service and idempotency key
//	POST /charges               charge a card; the card "empty" is declined
//	DELETE /charges             refund a charge, or decline it if it arrives later
//	POST /mails                 send an email
type Fake struct {
	mu     sync.Mutex
	faults Faults
	done   map[string]Done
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

// ServeHTTP implements http.Handler.
func (f *Fake) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var faults Faults
	var d Done
	in := map[string]any{"PUT /faults": &faults, "POST /charges": &d.Charge, "DELETE /charges": &d.Charge, "POST /mails": &d.Mail}
	request := r.Method + " " + r.URL.Path
	switch into, ok := in[request]; {
	case request == "GET /done":
		_ = json.NewEncoder(w).Encode(f.Done())
	case !ok:
		http.NotFound(w, r)
	case json.NewDecoder(r.Body).Decode(into) != nil:
		http.Error(w, "invalid JSON body", http.StatusBadRequest)
	case request == "PUT /faults":
		f.SetFaults(faults)
	default:
		d.Refunded = r.Method == http.MethodDelete
		f.answer(w, r, d)
	}
}

// answer executes a request and writes the response, injecting faults at random.
func (f *Fake) answer(w http.ResponseWriter, r *http.Request, d Done) {
	f.mu.Lock()
	faults, luck := f.faults, rand.Float64() //nolint:gosec // not security-sensitive
	f.mu.Unlock()
	if luck < faults.Fail {
		http.Error(w, "out of order", http.StatusServiceUnavailable)
		return
	}
	text, err := json.Marshal(f.do(r.URL.Path, r.Header.Get("Idempotency-Key"), d))
	switch luck -= faults.Fail; {
	case err != nil:
		http.Error(w, err.Error(), http.StatusInternalServerError)
	case luck < faults.Hang:
		<-r.Context().Done()
	case luck < faults.Hang+faults.Twice:
		conn, out, err := http.NewResponseController(w).Hijack()
		if err != nil {
			return
		}
		defer func() { _ = conn.Close() }()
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
	before, known := f.done[at]
	switch {
	case d.Refunded:
		d.ID, d.Charge = before.ID, before.Charge // empty if the charge has not arrived yet
	case before.Refunded || d.Charge != nil && d.Charge.Card == "empty":
		return answer{Key: key, Refused: "the card was refused"}
	case known:
		return answer{Key: key, ID: before.ID}
	default:
		d.ID = fmt.Sprint(len(f.done) + 1)
	}
	if f.done == nil {
		f.done = map[string]Done{}
	}
	f.done[at] = d
	return answer{Key: key, ID: d.ID}
}
