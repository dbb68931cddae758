package guide

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/examples/recipes"
	pb "github.com/rocketcycle/rocketcycle/examples/recipes/proto/credits/v1"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

const providerSecret = "known to the provider"

func creditsApplication(client *http.Client) platform.Application {
	return recipes.Application(client, providerSecret)
}

// sign returns the signature of a webhook, as the other party computes it.
func sign(secret string, body []byte) string {
	mac := hmac.New(sha256.New, []byte(secret))
	mac.Write(body)
	return hex.EncodeToString(mac.Sum(nil))
}

func creditsRunner(t *testing.T, client *http.Client) *concerntest.Runner {
	app := creditsApplication(client)
	return concerntest.NewRunner(t, concerntest.Config{Concerns: app.Concerns, Functions: app.Services[0].Functions})
}

func TestRetryReturnsStoredSecret(t *testing.T) {
	r := creditsRunner(t, nil)
	r.Put(&pb.Account{Id: "acme"})
	var secrets []string
	for _, key := range []string{"first", "first", "second"} {
		ctx := must(txn.WithIdempotency(t.Context(), key, nil))
		secrets = append(secrets, must(txn.Do(ctx, r, pb.CreditsServiceCreateKey(&pb.CreateKeyRequest{Account: "acme"}))).GetKey())
	}
	if secrets[0] != secrets[1] || secrets[0] == secrets[2] {
		t.Errorf("the secrets are %q", secrets)
	}
}

// provider sends events to an edge that requires credentials.
type provider struct {
	t      *testing.T
	runner *concerntest.Runner
	edge   *edgetest.Edge
}

func newProvider(t *testing.T, cfg edge.Config) provider {
	r := creditsRunner(t, nil)
	r.Put(&pb.Account{Id: "acme"})
	services := creditsApplication(nil).Services
	return provider{t, r, edgetest.Start(t, edgetest.Config{Services: services, Runner: r, RequireCredentials: true, Edge: cfg})}
}

// payment has spaces and an unknown field, so its signature would not survive decoding.
const payment = `{"id": "evt_1", "type": "payment.succeeded",  "amount": 5, "account": "acme", "livemode": true}`

// post sends a body with a signature, and returns the status of the response.
func (p provider) post(body io.Reader, signature string) int {
	p.t.Helper()
	url := "http://" + p.edge.Server.HTTPAddr() + "/webhooks/payments"
	request := must(http.NewRequestWithContext(p.t.Context(), http.MethodPost, url, body))
	request.Header.Set("X-Signature", signature)
	request.Header.Set("Authorization", "Basic the provider's own")
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		p.t.Fatal(err)
	}
	defer response.Body.Close()
	return response.StatusCode
}

func (p provider) want(what string, got, want int, balance int64) {
	p.t.Helper()
	if is := p.runner.Instance(pb.AccountConcern, "acme").(*pb.Account).GetBalance(); got != want || is != balance {
		p.t.Errorf("%s: the status is %d and the balance %d, want %d and %d", what, got, is, want, balance)
	}
}

func TestSignedWebhookTakesEffectOnce(t *testing.T) {
	p := newProvider(t, edge.Config{MaxRequestBytes: 64 << 10})
	post := func(body, secret string) int { return p.post(strings.NewReader(body), sign(secret, []byte(body))) }
	p.want("forged", post(payment, "a guess"), http.StatusUnauthorized, 0)
	altered := strings.NewReader(strings.Replace(payment, "5", "9", 1))
	p.want("altered", p.post(altered, sign(providerSecret, []byte(payment))), http.StatusUnauthorized, 0)
	padded := payment + strings.Repeat(" ", 64<<10)
	p.want("oversized", post(padded, providerSecret), http.StatusRequestEntityTooLarge, 0)
	chunked := io.MultiReader(strings.NewReader(padded))
	p.want("oversized, of unknown length", p.post(chunked, sign(providerSecret, []byte(padded))), http.StatusRequestEntityTooLarge, 0)

	restore := p.edge.Inject(edgetest.LoseResponse())
	p.want("with a lost response", post(payment, providerSecret), http.StatusServiceUnavailable, 5)
	restore()
	p.want("repeated", post(payment, providerSecret), http.StatusOK, 5)
	p.runner.Advance(72 * time.Hour)
	p.want("repeated after three days", post(payment, providerSecret), http.StatusOK, 5)
	p.want("another", post(strings.Replace(payment, "evt_1", "evt_2", 1), providerSecret), http.StatusOK, 10)

	admin := pb.NewCreditsServiceClient(p.edge.As(p.edge.Token(auth.Principal{Name: "eve", Role: auth.Admin})).GRPC())
	if _, err := admin.RecordPayment(t.Context(), &pb.PaymentEvent{Id: "evt_3"}); status.Code(err) != codes.PermissionDenied {
		t.Errorf("a direct call of the function: %v", err)
	}
}

func TestWebhookThatNoRetryWouldHelpIsAccepted(t *testing.T) {
	p := newProvider(t, edge.Config{})
	for _, c := range []struct {
		what, old, new string
		stored         bool
	}{
		{"another type", "payment.succeeded", "payment.failed", false},
		{"another type and shape", `"payment.succeeded",  "amount": 5`, `"plan.changed", "amount": {"due": 5}`, false},
		{"an unknown account", "acme", "nobody", true},
		{"an account that is too long", "acme", strings.Repeat("a", 5000), true},
		{"an account with a NUL", "acme", `ac\u0000me`, true},
		{"no account", `"account": "acme", `, "", true},
	} {
		body := strings.NewReplacer("evt_1", c.what, c.old, c.new).Replace(payment)
		for range 2 {
			p.want(c.what, p.post(strings.NewReader(body), sign(providerSecret, []byte(body))), http.StatusOK, 0)
		}
		event, stored := p.runner.Instances(pb.PaymentEventConcern)[c.what].(*pb.PaymentEvent)
		if stored != c.stored || stored && (!event.GetNeedsReview() || event.GetAmount() != 5) {
			t.Errorf("%s: the stored event is %v", c.what, event)
		}
	}
}

func TestSlowWebhookIsCutOff(t *testing.T) {
	p := newProvider(t, edge.Config{DefaultTimeout: 200 * time.Millisecond})
	rest, never := io.Pipe()
	defer never.Close()
	body := io.MultiReader(strings.NewReader(payment), rest)
	p.want("a body that does not end", p.post(body, sign(providerSecret, []byte(payment))), http.StatusBadRequest, 0)
}

func TestFloodOfWebhooksIsLimited(t *testing.T) {
	now := time.Now()
	p := newProvider(t, edge.Config{Clock: func() time.Time { return now }})
	for range 500 {
		p.want("within the burst", p.post(nil, "forged"), http.StatusUnauthorized, 0)
	}
	p.want("beyond the burst", p.post(nil, "forged"), http.StatusTooManyRequests, 0)
}

func TestWebhookIsSignedAndRetriedWithItsID(t *testing.T) {
	var mu sync.Mutex
	var bodies []string
	customer := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		body := must(io.ReadAll(r.Body))
		bodies = append(bodies, string(body))
		if len(bodies) < 10 || r.Header.Get("X-Signature") != sign("secret", body) {
			w.WriteHeader(http.StatusNotFound)
		}
	}))
	defer customer.Close()
	r := creditsRunner(t, customer.Client())
	r.Put(&pb.Account{Id: "acme", WebhookUrl: customer.URL, WebhookSecret: "secret"})
	concerntest.Start(t, r, pb.CreditsServiceSpend(&pb.SpendRequest{Account: "acme", Amount: 3})).Ok()
	r.Advance(48 * time.Hour)
	mu.Lock()
	defer mu.Unlock()
	if len(bodies) != 10 || len(slices.Compact(slices.Clone(bodies))) != 1 || !json.Valid([]byte(bodies[0])) {
		t.Errorf("the customer has received %q", bodies)
	}
}

func TestEmptySecretAcceptsNoWebhook(t *testing.T) {
	request := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/", strings.NewReader(payment))
	request.Header.Set("X-Signature", sign("", []byte(payment)))
	response := httptest.NewRecorder()
	recipes.Application(nil, "").Services[0].Routes[0].Handler(creditsRunner(t, nil)).ServeHTTP(response, request)
	if response.Code != http.StatusUnauthorized {
		t.Errorf("the status is %d", response.Code)
	}
}

// The dead destinations accept a connection, and never respond. Together they have more webhooks than may be sent at once.
func TestDeadDestinationsDoNotDelayHealthyOne(t *testing.T) {
	const dead = 100
	each := 40
	if testing.Short() {
		each = 11
	}
	var hanging atomic.Int32
	arrived := make(chan struct{}, 100)
	customers := httptest.NewTLSServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body) // the server then notices a closed connection
		if r.URL.Path == "/healthy" {
			arrived <- struct{}{}
			return
		}
		hanging.Add(1)
		<-r.Context().Done()
	}))
	t.Cleanup(customers.Close)
	app := creditsApplication(customers.Client())
	for _, c := range app.Concerns[0].Commands {
		if c.External != nil {
			c.External.Timeout = time.Hour // no slot becomes free, however slow the machine is
		}
	}
	p := platformtest.Start(t, platformtest.Config{Application: app, Partitions: 1})
	spend := func(id string) {
		if _, err := txn.Do(t.Context(), p, pb.CreditsServiceSpend(&pb.SpendRequest{Account: id, Amount: 1})); err != nil {
			t.Error(err)
		}
	}
	create(t.Context(), t, p, pb.AccountCreate(&pb.Account{Id: "healthy", WebhookUrl: customers.URL + "/healthy"}))
	var wg sync.WaitGroup
	for i := range dead {
		id := fmt.Sprint("dead", i)
		create(t.Context(), t, p, pb.AccountCreate(&pb.Account{Id: id, WebhookUrl: customers.URL + "/dead"}))
		wg.Go(func() {
			for range each {
				spend(id)
			}
		})
	}
	wg.Wait()
	testkit.Until(t, "each dead destination has a call", func() bool { return hanging.Load() >= dead })

	var delays []time.Duration
	for range 10 {
		start := time.Now()
		spend("healthy")
		select {
		case <-arrived:
			delays = append(delays, time.Since(start))
		case <-time.After(testkit.Timeout):
			t.Fatal("the healthy destination gets no webhook")
		}
	}
	t.Log("from the request to the webhook:", delays)
	if fastest := slices.Min(delays); fastest > time.Second { // a busy machine may delay some
		t.Errorf("the fastest webhook took %v, and %d calls hang", fastest, hanging.Load())
	}
}
