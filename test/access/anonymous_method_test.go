package access

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/google/uuid"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	officev1 "github.com/rocketcycle/rocketcycle/test/internal/apps/office/proto/office/v1"
)

// lobby implements officev1.LobbyHandler. Like office, it never checks its caller.
type lobby struct{}

func (lobby) Browse(tx txn.Tx, in *officev1.Ref) (*officev1.Dossier, error) {
	return office{}.Gather(tx, in)
}

func (lobby) Sign(tx txn.Tx, in *officev1.Text) (*officev1.Text, error) {
	entry, err := officev1.Ledgers(tx).Trusted().Create(&officev1.Ledger{Id: tx.NewKey(), Entry: in.GetValue()}).Get()
	return &officev1.Text{Value: fmt.Sprintf("%s %+v", entry.GetId(), tx.Caller())}, err
}

func (lobby) SignByHand(ctx context.Context, runner txn.Runner, in *officev1.Text) (*officev1.Text, error) {
	return txn.Do(ctx, runner, officev1.LobbySign(in).Final())
}

func (lobby) Tamper(tx txn.Tx, in *officev1.Ref) (*officev1.Text, error) {
	notes := officev1.Notes(tx).AsCaller()
	_, created := notes.Create(&officev1.Note{Id: tx.NewKey()}).Get()
	_, updated := notes.Update(&officev1.Note{Id: in.GetId(), Text: "defaced"}, "text").Get()
	_, deleted := notes.Delete(in.GetId()).Get()
	return &officev1.Text{Value: fmt.Sprint(txn.CodeOf(created), " ", txn.CodeOf(updated), " ", txn.CodeOf(deleted))}, nil
}

// No Concern of the application is open to anonymous users, so its methods alone admit them.
func TestAnonymousMethods(t *testing.T) {
	app := officeApplication()
	app.Services = append(app.Services, officev1.NewLobby(lobby{}))
	w := start(t, platformtest.Config{Application: app}, "mallory")
	pinned, err := anypb.New(run(w, officev1.NoteCreate(newNote("key1"))))
	if err != nil {
		t.Fatal(err)
	}
	run(w, officev1.ProfileCreate(newProfile("key1")))
	run(w, officev1.BoardCreate(&officev1.Board{Id: "key1", Tenant: "acme", Topic: tenantMarker, Rating: staffMarker, Pinned: pinned}))
	run(w, officev1.LedgerCreate(&officev1.Ledger{Id: "key1", Entry: staffMarker}))

	t.Run("responses are masked on every protocol", func(t *testing.T) { anonymousResponsesAreMasked(t, w) })
	t.Run("other methods stay closed", func(t *testing.T) { otherMethodsStayClosed(t, w) })
	t.Run("an instance without an owner is not theirs", func(t *testing.T) { anonymousUserOwnsNothing(t, w) })
	t.Run("keys must be random", func(t *testing.T) { anonymousKeysMustBeRandom(t, w) })
	t.Run("a key takes effect once", func(t *testing.T) { anonymousKeyTakesEffectOnce(t, w) })
	t.Run("transactions cannot be looked up", func(t *testing.T) { anonymousTransactionsCannotBeLookedUp(t, w) })
	t.Run("the Go client and the commands need no configuration", func(t *testing.T) { anonymousClientsWrite(t, w) })
}

var signMethods = []string{officev1.Lobby_Sign_FullMethodName, officev1.Lobby_SignByHand_FullMethodName}

func anonymousResponsesAreMasked(t *testing.T, w *world) {
	t.Helper()
	for _, via := range protocols() {
		for _, who := range []caller{w.callers[0], {label: "a forger", token: "forged"}, w.other, w.owner} {
			c := &call{method: method(officev1.Lobby_Browse_FullMethodName), request: &officev1.Ref{Id: "key1"}}
			st := w.send(t, via, who, c) // it checks for the markers that who may not see
			want := codes.OK
			if who.token == "forged" || who.token == "" && via.name == "call stream" {
				want = codes.Unauthenticated
			}
			if st.Code() != want || c.has(ownerMarker) != who.sees(ownerMarker) {
				t.Errorf("on %s as %s: %v, %q", via.name, who.label, st.Err(), &c.received)
			}
		}
	}
}

func otherMethodsStayClosed(t *testing.T, w *world) {
	t.Helper()
	onlyAnonymous := *w
	onlyAnonymous.callers = w.callers[:1] // try expects Unauthenticated for it
	for _, m := range w.methods(t) {
		if m.Parent().Name() != "Lobby" {
			onlyAnonymous.try(t, m, probe{request: fixed(filled(m.Input(), officev1.NoteConcern, 2)), enough: first})
		}
	}
}

func anonymousUserOwnsNothing(t *testing.T, w *world) {
	t.Helper()
	note := run(w, officev1.NoteCreate(&officev1.Note{Id: newKey()}))
	c, st := w.grpc(t, w.callers[0], officev1.Lobby_Tamper_FullMethodName, &officev1.Ref{Id: note.GetId()})
	if strings.Count(fmt.Sprint(c.messages), "PERMISSION_DENIED") != 1 || strings.Count(fmt.Sprint(c.messages), "NOT_FOUND") != 2 {
		t.Errorf("%v, %v; want the creation denied, and the note hidden", c.messages, st.Err())
	}
	if now := run(w, officev1.NoteRead(note.GetId())); !proto.Equal(now, note) {
		t.Errorf("the note is %v", now)
	}
}

func anonymousKeysMustBeRandom(t *testing.T, w *world) {
	t.Helper()
	derived := uuid.NewSHA1(uuid.NameSpaceURL, []byte("ann")).String()
	for _, path := range signMethods {
		for key, want := range map[string]codes.Code{
			"k1": codes.InvalidArgument, "k1#random": codes.InvalidArgument, uuid.Nil.String(): codes.InvalidArgument,
			derived: codes.InvalidArgument, derived + "#random": codes.InvalidArgument, uuid.NewString() + "#1": codes.InvalidArgument,

			uuid.NewString(): codes.OK, uuid.Must(uuid.NewV7()).String(): codes.OK, "{eu}" + uuid.NewString() + "#random": codes.OK,
		} {
			if _, st := w.grpc(t, w.callers[0], path, &officev1.Text{}, "idempotency-key", key); st.Code() != want {
				t.Errorf("%s with the key %q: %v, want %v", path, key, st.Err(), want)
			}
		}
		if _, st := w.grpc(t, w.other, path, &officev1.Text{}, "idempotency-key", path); st.Err() != nil {
			t.Errorf("%s with a key that a signed-in user has chosen: %v", path, st.Err())
		}
	}
}

func anonymousKeyTakesEffectOnce(t *testing.T, w *world) {
	t.Helper()
	for _, path := range signMethods {
		key, text := uuid.NewString()+"#random", &officev1.Text{Value: "hello"}
		original, st := w.grpc(t, w.callers[0], path, text, "idempotency-key", key)
		if st.Err() != nil || !original.has("{ID:anonymous Name: Tenant: Role: EndUser:true}") {
			t.Fatalf("%s: %v, %v; want the anonymous caller", path, original.messages, st.Err())
		}
		again, st := w.grpc(t, w.callers[0], path, text, "idempotency-key", key)
		if st.Err() != nil || again.messages[0] != original.messages[0] {
			t.Errorf("%s: the retry got %v, %v; want %v", path, again.messages, st.Err(), original.messages)
		}
		if _, st := w.grpc(t, w.callers[0], path, &officev1.Text{}, "idempotency-key", key); st.Code() != codes.InvalidArgument {
			t.Errorf("%s: another request with the key: %v", path, st.Err())
		}
		if _, st := w.grpc(t, w.other, path, text, "idempotency-key", key); st.Code() != codes.InvalidArgument {
			t.Errorf("%s: a retry after signing in: %v", path, st.Err())
		}
	}
}

func anonymousTransactionsCannotBeLookedUp(t *testing.T, w *world) {
	t.Helper()
	c, st := w.grpc(t, w.callers[0], officev1.Lobby_Sign_FullMethodName, &officev1.Text{}, "prefer", "respond-async")
	if st.Err() != nil || len(c.header.Get("location")) > 0 || !c.has("ID:anonymous") {
		t.Fatalf("%v, %v, %v; want the outcome in spite of the preference", c.header, c.messages, st.Err())
	}
	id := c.header.Get("rkcy-txn-id")[0]
	for path, request := range map[string]proto.Message{
		adminv1.TransactionService_GetTransaction_FullMethodName:    &adminv1.GetTransactionRequest{Id: id},
		adminv1.TransactionService_WaitTransaction_FullMethodName:   &adminv1.WaitTransactionRequest{Id: id},
		adminv1.TransactionService_CancelTransaction_FullMethodName: &adminv1.CancelTransactionRequest{Id: id},
	} {
		if _, st := w.grpc(t, w.callers[0], path, request); st.Code() != codes.Unauthenticated {
			t.Errorf("%s: %v, want UNAUTHENTICATED", path, st.Err())
		}
	}
	staff := w.callers[len(w.callers)-1]
	c, st = w.grpc(t, staff, adminv1.TransactionService_WaitTransaction_FullMethodName, &adminv1.WaitTransactionRequest{Id: id})
	if !strings.Contains(fmt.Sprint(c.messages), "STATE_COMMITTED") {
		t.Errorf("as staff: %v, %v", c.messages, st.Err())
	}
	c, st = w.grpc(t, w.other, adminv1.TransactionService_GetTransaction_FullMethodName, &adminv1.GetTransactionRequest{Id: id})
	if !strings.Contains(fmt.Sprint(c.messages), "STATE_UNKNOWN") {
		t.Errorf("as a signed-in user: %v, %v", c.messages, st.Err())
	}
}

func anonymousClientsWrite(t *testing.T, w *world) {
	t.Helper()
	conn, err := client.New(client.Config{Addrs: []string{w.Conn().Target()}})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	for _, path := range signMethods {
		if err := conn.Invoke(t.Context(), path, &officev1.Text{}, &officev1.Text{}); err != nil {
			t.Errorf("%s: %v", path, err)
		}
	}
	var output strings.Builder
	service := officev1.File_office_v1_office_proto.Services().ByName("Lobby")
	command := edgecmd.New(edgecmd.Config{App: "office", Service: service, DefaultAddr: w.Conn().Target()})
	command.SetArgs([]string{"sign", "value=hello"})
	command.SetOut(&output)
	if err := command.ExecuteContext(t.Context()); err != nil || !strings.Contains(output.String(), "ID:anonymous") {
		t.Errorf("the command: %v, %s", err, &output)
	}
}
