package access

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	teamv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/team/proto/team/v1"
)

// This file repeats hand-written methods with their idempotency keys, after the caller has lost a right.

// cutHeader makes the action "io" fail, as a deadline would.
const cutHeader = "x-cut"

// usersWithIO maps the users who have performed "countIO" to whether they have done so only once.
var usersWithIO sync.Map

func requireAdmin() txn.Function {
	f := script("requireAdmin", func(tx txn.Tx) error { return teamv1.Members(tx).RequireRole("acme", teamv1.Role_ADMIN) })
	f.ReadOnly = true
	return f
}

func createDoc() txn.Function {
	return txn.NewSaga("createDoc", func(s txn.Saga, in *teamv1.Doc) (*teamv1.Doc, error) {
		return txn.Call(s, teamv1.DocCreate(in).AsCaller().WithoutCompensation()).Get()
	})
}

// ensure runs a step that creates a Doc, and accepts that it exists. Only a caller who may create it learns that.
func ensure(ctx context.Context, runner txn.Runner, create txn.TypedStep[*teamv1.Doc]) error {
	if _, err := txn.Do(ctx, runner, create); txn.CodeOf(err) != errcode.AlreadyExists {
		return err
	}
	return nil
}

// Improvise performs the actions that the request lists, and returns what they have read.
func (team) Improvise(ctx context.Context, runner txn.Runner, in *teamv1.Ref) (*teamv1.Ref, error) {
	out := &teamv1.Ref{}
	for action := range strings.FieldsSeq(in.GetId()) {
		text, err := perform(ctx, runner, action)
		if err != nil {
			return nil, err
		}
		out.Id += text
	}
	return out, nil
}

// perform runs one action. The caller's own Doc, Invoice and Invitation have its name.
func perform(ctx context.Context, runner txn.Runner, action string) (text string, err error) {
	principal, _ := auth.PrincipalFrom(ctx)
	user := principal.Name
	own := "acme/" + user
	query := func(sql string) error {
		return postgres.ReaderOf(runner).Read(ctx, storage.Acknowledged, func(tx postgres.Tx) error {
			return tx.QueryRow(ctx, sql, user).Scan(&text)
		})
	}
	switch action {
	case "checkRole":
		_, err = txn.Do(ctx, runner, invoke(requireAdmin()))
	case "checkRule":
		_, err = txn.Do(ctx, runner, teamv1.DocRead(docKey("acme", "draft")).AsCaller())
	case "checkOwner":
		_, err = txn.Do(ctx, runner, teamv1.InvitationRead(user).AsCaller())
	case "checkByHand":
		var m *teamv1.Member
		if m, err = txn.Do(ctx, runner, teamv1.MemberRead(memberKey("acme", user))); err == nil && m.GetRole() != teamv1.Role_ADMIN {
			err = txn.Errorf(errcode.PermissionDenied, "only for admins")
		}
	case "checkBySQL":
		if err = query(`SELECT count(*)::text FROM member WHERE "user" = $1`); text == "0" {
			err = status.Error(codes.PermissionDenied, "only for members")
		}
	case "checkUnedited":
		var doc *teamv1.Doc
		if doc, err = txn.Do(ctx, runner, teamv1.DocRead(docKey("acme", user))); doc.GetText() == "edited" {
			err = txn.Errorf(errcode.AlreadyExists, "it has been edited already")
		}
	case "ensureDoc":
		err = ensure(ctx, runner, teamv1.DocCreate(&teamv1.Doc{Id: own}).AsCaller())
	case "ensureDocBySaga":
		err = ensure(ctx, runner, txn.Invoke[*teamv1.Doc](createDoc(), &teamv1.Doc{Id: own}))
	case "editOrHide":
		if _, err = txn.Do(ctx, runner, edit(own, "edited")); err != nil {
			err = txn.Errorf(errcode.NotFound, "there is no such document")
		}
	case "editOnce": // a retry finds the work done, and makes no write
		var doc *teamv1.Doc
		doc, err = txn.Do(ctx, runner, teamv1.DocRead(docKey("acme", user)))
		if err == nil && doc.GetText() != "edited" {
			_, err = txn.Do(ctx, runner, edit(own, "edited"))
		}
	case "editAnyway":
		_, _ = txn.Do(ctx, runner, edit(own, "edited"))
	case "sqlAnyway":
		_ = query("SELECT text FROM invoice WHERE id = $1")
	case "setCookie":
		err = grpc.SetHeader(ctx, metadata.Pairs("set-cookie", "session"))
	case "countIO": // no error could undo it
		if _, again := usersWithIO.LoadOrStore(user, true); again {
			usersWithIO.Store(user, false)
		}
	case "ownIO":
		text = "a signed link"
	case "io":
		if len(metadata.ValueFromIncomingContext(ctx, cutHeader)) > 0 {
			err = txn.Errorf(errcode.DeadlineExceeded, "cut short")
		}
	case "sql":
		err = query("SELECT text FROM invoice WHERE id = $1")
	case "readInvoice":
		var invoice *teamv1.Invoice
		invoice, err = txn.Do(ctx, runner, teamv1.InvoiceRead(user))
		text = invoice.GetText()
	case "readDoc":
		var doc *teamv1.Doc
		doc, err = txn.Do(ctx, runner, teamv1.DocRead(docKey("acme", user)).AsCaller())
		text = doc.GetText()
	case "edit":
		_, err = txn.Do(ctx, runner, edit(own, "edited"))
	case "editFinally":
		_, err = txn.Do(ctx, runner, edit(own, "edited").Final())
	case "ensureDocFinally":
		err = ensure(ctx, runner, teamv1.DocCreate(&teamv1.Doc{Id: own}).AsCaller().Final())
	case "trustedEdit":
		_, err = txn.Do(ctx, runner, teamv1.DocUpdate(&teamv1.Doc{Id: own, Text: "edited"}, "text"))
	case "promote":
		_, err = txn.Do(ctx, runner, teamv1.MemberUpsert(member("acme", user, teamv1.Role_ADMIN), "role").Trusted())
	case "leave":
		_, err = txn.Do(ctx, runner, teamv1.TeamLeave(&teamv1.Ref{Id: "acme"}))
	case "leaveFinally":
		_, err = txn.Do(ctx, runner, teamv1.TeamLeave(&teamv1.Ref{Id: "acme"}).Final())
	default:
		err = fmt.Errorf("unknown action %q", action)
	}
	return text, err
}

func oldKeysKeepNoRights(t *testing.T, w *world) {
	t.Helper()
	keep := func(string) {}
	remove := func(user string) { run(w, teamv1.MemberDelete(memberKey("acme", user))) }
	demote := func(user string) { run(w, teamv1.MemberUpdate(member("acme", user, teamv1.Role_VIEWER), "role")) }
	disown := func(user string) {
		run(w, teamv1.InvitationUpdate(&teamv1.Invitation{CodeHash: user, Inviter: "alice"}, "inviter"))
	}
	const ok, missing, denied = codes.OK, codes.NotFound, codes.PermissionDenied
	const committed, exists = codes.FailedPrecondition, codes.AlreadyExists
	for _, c := range []struct {
		actions string
		lose    func(user string)
		want    codes.Code
		// response is a part of the retry's response.
		response string
	}{
		// No write has taken effect, so the retry is like a new request.
		{"checkRole sql", remove, denied, ""},
		{"checkRule sql", remove, missing, ""},
		{"checkRule sql", demote, missing, ""},
		{"checkOwner sql", disown, missing, ""},
		{"checkByHand sql", demote, denied, ""},
		{"checkRole io readInvoice", remove, denied, ""},
		{"checkRole io promote", remove, denied, ""},
		{"checkByHand io promote", demote, denied, ""},
		{"checkRole readInvoice io promote", keep, ok, "later"},
		// The write has failed, but in a way that has shown the caller's right.
		{"sql ensureDoc", remove, exists, ""},
		{"sql ensureDoc sql", remove, exists, ""},
		{"ensureDoc ownIO", remove, exists, ""},
		{"ensureDoc sql", keep, exists, ""},
		{"ensureDocBySaga sql", remove, exists, ""},
		{"sql ensureDocBySaga", remove, exists, ""},
		{"ensureDoc countIO", remove, exists, ""},
		{"checkRole ensureDoc", remove, exists, ""},
		// The write has taken effect.
		{"edit countIO", remove, committed, ""},
		{"editOnce", keep, committed, ""},
		{"editOnce setCookie", keep, committed, ""},
		{"editAnyway ownIO", remove, committed, ""},
		{"sql checkUnedited edit", keep, committed, ""},
		{"editOrHide", remove, committed, ""},
		{"checkRole trustedEdit sql", remove, committed, ""},
		{"checkByHand trustedEdit sql", demote, committed, ""},
		{"checkByHand trustedEdit io readInvoice", demote, committed, ""},
		{"sql checkByHand trustedEdit", demote, committed, ""},
		{"edit sql", demote, committed, ""},
		{"sql edit", remove, committed, ""},
		{"edit sql", keep, committed, ""},
		{"readDoc edit readInvoice", keep, committed, ""},
		// The method relies on a write that is marked Final to check its caller.
		{"editFinally sql", remove, committed, ""},
		{"editFinally io readInvoice", remove, committed, ""},
		{"sql editFinally", remove, committed, ""},
		{"sql editFinally", keep, committed, ""},
		{"ensureDocFinally sql", remove, exists, ""},
		{"sql ensureDocFinally", remove, exists, ""},
		{"readDoc editFinally", keep, committed, ""},
		{"editFinally sqlAnyway", remove, committed, ""},
		{"editFinally", remove, ok, ""},
		// The write has removed its own caller.
		{"checkRole leave", keep, committed, ""},
		{"checkBySQL leave", keep, committed, ""},
		{"leave sql", keep, committed, ""},
		{"leaveFinally", keep, ok, ""},
	} {
		t.Run(c.actions, func(t *testing.T) {
			who := w.join()
			defer usersWithIO.Delete(who.Name)
			run(w, teamv1.DocCreate(&teamv1.Doc{Id: "acme/" + who.Name, Text: "original"}))
			run(w, teamv1.InvoiceCreate(&teamv1.Invoice{Id: who.Name, Org: "acme", Text: "earlier"}))
			run(w, teamv1.InvitationCreate(&teamv1.Invitation{CodeHash: who.Name, Org: "acme", Inviter: who.Name}))
			send := func(headers ...string) (*call, *status.Status) {
				request := &call{
					method: method(teamv1.Team_Improvise_FullMethodName), request: &teamv1.Ref{Id: c.actions},
					headers: append(headers, "idempotency-key", "old"),
				}
				return request, w.send(t, protocols()[0], who, request)
			}
			_, first := send(cutHeader, "true")
			wasCut := strings.Contains(first.Message(), "cut short")
			if first.Err() != nil && !wasCut {
				t.Fatal(first.Err())
			}
			c.lose(who.Name)
			run(w, teamv1.InvoiceUpdate(&teamv1.Invoice{Id: who.Name, Text: "later"}, "text"))
			for range 2 { // the first retry must not leave a record that helps the second
				retry, st := send()
				if st.Code() != c.want || c.want == ok && !retry.has(c.response) {
					t.Fatalf("the retry got %v, %v; want %v and %q", retry.messages, st.Err(), c.want, c.response)
				}
				if len(retry.header.Get("set-cookie")) > 0 {
					t.Fatal("the retry got a header of its method")
				}
				if once, _ := usersWithIO.Load(who.Name); once == false {
					t.Fatal("the method has gone on after its write")
				}
				saysCommitted := outcome.Info(st).GetMetadata()[errdetail.Outcome] == errdetail.OutcomeKept && outcome.IsRecorded(st)
				if saysCommitted != (c.want == committed) {
					t.Fatalf("the retry got %v with %v", st.Err(), outcome.Info(st))
				}
				if wasCut && c.want == ok { // this retry has made the write
					c.want = committed
				}
			}
		})
	}
}
