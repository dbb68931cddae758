package accounts_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	ticketsv1 "github.com/rocketcycle/rocketcycle/examples/tickets/proto/tickets/v1"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/accounts"
	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

const password = "correct horse battery"

type fields = map[string]any

// fixture is a platform with accounts, whose clock the test controls.
type fixture struct {
	*platformtest.Platform
	clock *platformtest.Clock
	// url is that of the edge to which requests go.
	url   string
	web   *http.Client
	mails *sync.Map // from an address and a kind to their chan accounts.Mail
	// signedUp has the users for whom OnSignUp has run, by ID.
	signedUp *sync.Map
}

// banFunction disables the account of the user that its request names.
func banFunction() txn.Function {
	return txn.NewFunction("ban", func(tx txn.Tx, in *wrapperspb.StringValue) (*wrapperspb.StringValue, error) {
		return in, accounts.SetDisabled(tx, in.GetValue(), true)
	})
}

// findFunction returns the ID of the user who has the address in its request.
func findFunction() txn.Function {
	return txn.NewFunction("find", func(tx txn.Tx, in *wrapperspb.StringValue) (*wrapperspb.StringValue, error) {
		user, err := accounts.FindByEmail(tx, in.GetValue())
		return wrapperspb.String(user.ID), err
	})
}

func start(t *testing.T, cfg accounts.Config, changes ...func(*platform.Application)) fixture {
	t.Helper()
	f := fixture{clock: platformtest.NewClock(time.Time{}), mails: &sync.Map{}, signedUp: &sync.Map{}}
	cfg.LinkURL = "https://app.example/account"
	if cfg.Send == nil {
		cfg.Send = func(_ context.Context, m accounts.Mail) error {
			f.mailbox(m.To.Email, m.Kind) <- m
			return nil
		}
	}
	cfg.OnSignUp = func(tx txn.Tx, user accounts.User, details map[string]string) error {
		if details["invitation"] == "forged" {
			return txn.Errorf(errcode.PermissionDenied, "the invitation is forged")
		}
		f.signedUp.Store(user.ID, user)
		_, err := accounts.Read(tx, user.ID) // the transaction sees its new account
		return err
	}
	cfg.OnDelete = func(_ txn.Tx, user accounts.User) error {
		if user.Name == "debtor" {
			return txn.Errorf(errcode.FailedPrecondition, "pay first")
		}
		return nil
	}
	app := platform.Application{
		Name: "app", Concerns: []platform.Concern{ticketsv1.NewShow(nil)}, Functions: []txn.Function{banFunction(), findFunction()},
	}
	accounts.Add(&app, cfg)
	for _, change := range changes {
		change(&app)
	}
	whoAmI := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		who, _ := auth.PrincipalFrom(r.Context())
		w.Header().Set("Edge-Address", fmt.Sprint(r.Context().Value(http.LocalAddrContextKey)))
		_ = json.NewEncoder(w).Encode(fields{"user": fields{"id": who.Name}})
	})
	app.Services[0].Routes = []service.Route{
		{Pattern: "POST /whoami", EndUsers: true, Handler: func(txn.Runner) http.Handler { return whoAmI }},
	}
	f.Platform = platformtest.Start(t, platformtest.Config{Application: app, Clock: f.clock, Partitions: 1, RequireCredentials: true})
	f.url = f.HTTP()
	f.web = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	return f
}

func (f fixture) mailbox(address string, kind accounts.MailKind) chan accounts.Mail {
	box, _ := f.mails.LoadOrStore(address+" "+string(kind), make(chan accounts.Mail, 100))
	return box.(chan accounts.Mail)
}

// mail waits for the next mail of a kind to an address.
func (f fixture) mail(t *testing.T, address string, kind accounts.MailKind) accounts.Mail {
	t.Helper()
	select {
	case m := <-f.mailbox(address, kind):
		return m
	case <-time.After(testkit.Timeout):
		t.Fatalf("%s has got no mail of the kind %s", address, kind)
		return accounts.Mail{}
	}
}

// link is like mail, but returns the token of its link.
func (f fixture) link(t *testing.T, address string, kind accounts.MailKind) string {
	t.Helper()
	purpose := "confirm"
	if kind == accounts.MailReset {
		purpose = "reset"
	}
	m := f.mail(t, address, kind)
	token, ok := strings.CutPrefix(m.Link, "https://app.example/account#"+purpose+"=")
	if !ok || !strings.Contains(m.Text, m.Link) {
		t.Fatalf("got %+v, want a link to %s", m, purpose)
	}
	return token
}

// resetLink asks for a reset, and returns the token of its link.
func (f fixture) resetLink(t *testing.T, address string) string {
	t.Helper()
	f.post(t, "/auth/send-reset", fields{"email": address}).want(t, http.StatusOK)
	return f.link(t, address, accounts.MailReset)
}

// signUpByEmail creates an account with a confirmed address.
func (f fixture) signUpByEmail(t *testing.T, address string) reply {
	t.Helper()
	asked := f.post(t, "/auth/signup", fields{"email": address, "password": password}).want(t, http.StatusOK)
	return f.post(t, "/auth/confirm", asked.with(fields{"token": f.link(t, address, accounts.MailSignUp)})).want(t, http.StatusOK)
}

// signUpUnconfirmed creates an account like one that has signed up with an address in version 0.1.0.
func (f fixture) signUpUnconfirmed(t *testing.T, address string) reply {
	t.Helper()
	login := f.signUp(t, "temporary")
	edit := pb.UserAccountUpdate(&pb.UserAccount{Id: login.key(), Email: address}, "email", "name")
	if _, err := txn.Do(t.Context(), f, edit); err != nil {
		t.Fatal(err)
	}
	return login
}

// find returns the ID that accounts.FindByEmail finds, or "".
func (f fixture) find(t *testing.T, address string) string {
	t.Helper()
	id, err := txn.Do(t.Context(), f, txn.Invoke[*wrapperspb.StringValue](findFunction(), wrapperspb.String(address)))
	if err != nil && txn.CodeOf(err) != errcode.NotFound {
		t.Fatal(err)
	}
	return id.GetValue()
}

// from returns a copy of f whose requests come from the address 127.0.1.n.
func (f fixture) from(t *testing.T, n int) fixture {
	t.Helper()
	local := &net.TCPAddr{IP: net.IPv4(127, 0, 1, byte(n))}
	probe, err := net.ListenTCP("tcp", local)
	if err != nil {
		t.Skipf("this machine has only one loopback address: %v", err)
	}
	_ = probe.Close()
	f.web = &http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: (&net.Dialer{LocalAddr: local}).DialContext}}
	return f
}

// at returns a copy of f whose requests go to another edge.
func (f fixture) at(e *platformtest.Edge) fixture {
	f.url = e.URL()
	return f
}

// reply is a response of any route.
type reply struct {
	code   int
	text   string
	header http.Header

	User    accounts.User `json:"user"`
	Access  string        `json:"access_token"`
	Refresh string        `json:"refresh_token"`
	Device  string        `json:"device_token"`
}

// post may be called from any goroutine. header has pairs of a name and a value.
func (f fixture) post(t *testing.T, path string, body fields, header ...string) (r reply) {
	t.Helper()
	var encoded []byte
	if body != nil {
		encoded, _ = json.Marshal(body)
	}
	request, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, f.url+path, bytes.NewReader(encoded))
	request.Header.Set("Content-Type", "application/json")
	for i := 0; i < len(header); i += 2 {
		request.Header.Set(header[i], header[i+1])
	}
	response, err := f.web.Do(request)
	if err != nil {
		t.Error(err)
		return r
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body)
	_ = json.Unmarshal(text, &r)
	r.code, r.text, r.header = response.StatusCode, string(text), response.Header
	return r
}

// want fails the test unless the reply has a status, and contains the given texts.
func (r reply) want(t *testing.T, code int, texts ...string) reply {
	t.Helper()
	if r.code != code {
		t.Fatalf("got %d %s, want %d", r.code, r.text, code)
	}
	for _, text := range texts {
		if !strings.Contains(r.text, text) {
			t.Fatalf("got %s, want %q", r.text, text)
		}
	}
	return r
}

// key returns the key of the user's account.
func (r reply) key() string { return strings.TrimPrefix(r.User.ID, "account|") }

// with returns the body of a request by the client that has got this reply.
func (r reply) with(more fields) fields {
	body := fields{"refresh_token": r.Refresh, "device_token": r.Device}
	maps.Copy(body, more)
	return body
}

func (f fixture) signUp(t *testing.T, name string) reply {
	t.Helper()
	return f.post(t, "/auth/signup", fields{"name": name, "password": password}).want(t, http.StatusOK)
}

func (f fixture) logIn(t *testing.T, name, password string) reply {
	t.Helper()
	return f.post(t, "/auth/login", fields{"name": name, "password": password})
}

func (f fixture) refresh(t *testing.T, token string) reply {
	t.Helper()
	return f.post(t, "/auth/refresh", fields{"refresh_token": token})
}

func (f fixture) whoAmI(t *testing.T, token string) reply {
	t.Helper()
	return f.post(t, "/whoami", nil, "Authorization", "Bearer "+token)
}

func (f fixture) admin() string {
	return "Bearer " + f.Token(auth.Principal{Name: "root", Role: auth.Admin})
}

// wantEnded waits until the edge refuses the access token of a login, and checks that the login cannot be refreshed.
func (f fixture) wantEnded(t *testing.T, login reply) {
	t.Helper()
	testkit.Until(t, "the access token is refused", func() bool { return f.whoAmI(t, login.Access).code != http.StatusOK })
	f.whoAmI(t, login.Access).want(t, http.StatusUnauthorized, "the login has ended")
	f.refresh(t, login.Refresh).want(t, http.StatusUnauthorized, "NOT_LOGGED_IN")
}

// subscribe opens a subscription and a WebSocket. It returns a function that waits for their end.
func subscribe(t *testing.T, clients *edgetest.Clients, token string) (awaitEnd func()) {
	t.Helper()
	// This is less than the 30 s after which any stream's credentials are checked again.
	ctx, cancel := context.WithTimeout(t.Context(), 25*time.Second)
	t.Cleanup(cancel)
	socket, _, err := websocket.Dial(ctx, clients.URL()+"/v1/ws", //nolint:bodyclose // the library closes it
		&websocket.DialOptions{Subprotocols: []string{"rkcy.edge.v1.json", "rkcy.bearer." + token}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = socket.CloseNow() })
	push := edgev1.NewPushServiceClient(clients.As(token).GRPC())
	stream, err := push.Subscribe(ctx, &edgev1.SubscribeRequest{Concern: ticketsv1.ShowConcern, Key: "hamlet"})
	if err == nil {
		_, err = stream.Recv()
	}
	if err != nil {
		t.Fatal(err)
	}
	return func() {
		t.Helper()
		var streamErr, socketErr error
		for socketErr == nil {
			_, _, socketErr = socket.Read(ctx)
		}
		for streamErr == nil {
			_, streamErr = stream.Recv()
		}
		if status.Code(streamErr) != codes.Unauthenticated || websocket.CloseStatus(socketErr) != 3000 {
			t.Errorf("the subscription has ended with %v, and the WebSocket with %v", streamErr, socketErr)
		}
	}
}
