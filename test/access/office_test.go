package access

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/fstest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	officev1 "github.com/rocketcycle/rocketcycle/test/internal/apps/office/proto/office/v1"
)

// profiles implements officev1.ProfileHandler.
type profiles struct{}

func (profiles) Visibility(c txn.Caller, p *officev1.Profile) concern.Level {
	if p.GetDraft() && p.GetOwner() != c.Name {
		return concern.None
	}
	return concern.Full
}

func (profiles) Salary(ctx concern.Context, p *officev1.Profile, in *officev1.Text) (*officev1.Text, error) {
	switch in.GetValue() { // see office.Ask
	case "setting":
		setting, _ := officev1.SettingOf(ctx, "currency")
		return &officev1.Text{Value: setting.GetValue()}, nil
	case "handler's caller":
		return &officev1.Text{Value: ctx.Caller().Name}, nil
	}
	return &officev1.Text{Value: p.GetSalary()}, nil
}

func (profiles) Raise(_ concern.Context, p *officev1.Profile, _ *officev1.Text) (*officev1.Profile, error) {
	return nil, txn.Errorf(errcode.FailedPrecondition, "%s is enough", p.GetSalary()).With("salary", p.GetSalary())
}

// office implements officev1.OfficeHandler. It never checks its caller, so only the platform protects the data.
type office struct{}

func (office) ShowProfile(tx txn.Tx, in *officev1.Ref) (*officev1.Profile, error) {
	return officev1.Profiles(tx).Read(in.GetId()).Get()
}

func (office) Gather(tx txn.Tx, in *officev1.Ref) (*officev1.Dossier, error) {
	note, _ := officev1.Notes(tx).Read(in.GetId()).Get()
	profile, _ := officev1.Profiles(tx).Read(in.GetId()).Get()
	board, _ := officev1.Boards(tx).Read(in.GetId()).Get()
	ledger, err := officev1.Ledgers(tx).Read(in.GetId()).Get()
	if err != nil {
		return nil, err
	}
	packed, err := anypb.New(ledger)
	return &officev1.Dossier{
		Note: note, Profiles: []*officev1.Profile{profile}, Boards: map[string]*officev1.Board{"b": board}, Ledger: packed,
	}, err
}

func (office) Negotiate(tx txn.Tx, in *officev1.Ref) (*officev1.Profile, error) {
	return officev1.Profiles(tx).Trusted().Raise(in.GetId(), &officev1.Text{}).Get()
}

func (office) Remind(saga txn.Saga, in *officev1.Ref) (*officev1.Text, error) {
	if _, err := txn.Call(saga, officev1.NoteRead(in.GetId()).AsCaller()).Get(); err != nil {
		return nil, err
	}
	return &officev1.Text{}, saga.Sleep(time.Hour)
}

func (o office) IsPaid(ctx context.Context, runner txn.Runner, in *officev1.Ref) (*officev1.Text, error) {
	salary, err := o.ExportSalary(ctx, runner, in)
	return &officev1.Text{Value: fmt.Sprint(salary.GetValue() != "")}, err
}

func (office) Follow(runner txn.Runner, in *officev1.Ref, stream grpc.ServerStreamingServer[officev1.Dossier]) error {
	dossier, err := txn.Do(stream.Context(), runner, officev1.OfficeGather(in))
	if err != nil {
		return err
	}
	return stream.Send(dossier)
}

func (office) ExportSalary(ctx context.Context, runner txn.Runner, in *officev1.Ref) (*officev1.Text, error) {
	return txn.Do(ctx, runner, officev1.ProfileSalary(in.GetId(), &officev1.Text{}))
}

func newNote(id string) *officev1.Note {
	return &officev1.Note{Id: id, Owner: "alice", Tenant: "acme", Text: ownerMarker}
}

func newProfile(id string) *officev1.Profile {
	return &officev1.Profile{Id: id, Owner: "alice", Tenant: "acme", Title: tenantMarker, Salary: ownerMarker}
}

func officeApplication() platform.Application {
	app := platform.Application{
		Name: "office",
		Concerns: []platform.Concern{
			officev1.NewNote(nil), officev1.NewProfile(profiles{}), officev1.NewBoard(nil), officev1.NewLedger(nil),
		},
		ConfigConcerns: []rkcyimpl.ConfigConcern{officev1.NewSettingConfig(nil)},
		Services:       []platform.Service{officev1.NewOffice(office{})},
	}
	sql := "-- +goose Up\n"
	for _, m := range node.Application(app).Mappings() {
		sql += pg.Schema(m)
	}
	app.Migrations = fstest.MapFS{"00001_tables.sql": {Data: []byte(sql)}}
	return app
}

func TestOffice(t *testing.T) {
	app := officeApplication()
	// The user of the other tenant has the owner's name.
	w := start(t, platformtest.Config{
		Application: app, Configs: map[string][]proto.Message{"setting": {&officev1.Setting{Id: "key1", Value: staffMarker}}},
	}, "alice")

	w.administer = true

	note := newNote("key1")
	note.Alias = "alias"
	pinned, err := anypb.New(run(w, officev1.NoteCreate(note)))
	if err != nil {
		t.Fatal(err)
	}
	run(w, officev1.ProfileCreate(newProfile("key1")))
	run(w, officev1.ProfileCreate(&officev1.Profile{Id: "key2", Owner: "alice", Tenant: "acme", Title: ownerMarker, Draft: true}))
	run(w, officev1.BoardCreate(&officev1.Board{Id: "key1", Tenant: "acme", Topic: tenantMarker, Rating: staffMarker, Pinned: pinned}))
	run(w, officev1.LedgerCreate(&officev1.Ledger{Id: "key1", Entry: staffMarker}))

	t.Run("every method", func(t *testing.T) { w.callAll(t, "key1", officeProbes(t, w)) })
	t.Run("invisible instances look missing", func(t *testing.T) { invisibleLooksMissing(t, w) })
	t.Run("lists do not reveal hidden fields", func(t *testing.T) { listsHideFields(t, w) })
	t.Run("subscribers share no encodings across levels", func(t *testing.T) { subscribersGetOwnViews(t, w) })
	t.Run("headers do not reveal private fields", func(t *testing.T) { headersHideFields(t, w) })
	t.Run("a running transaction belongs to its submitter", func(t *testing.T) { runningTransactionIsPrivate(t, w) })
	t.Run("a handler's own transaction cannot be canceled", func(t *testing.T) { trustedTransactionCannotBeCanceled(t, w) })
}

func touch(id string) *officev1.UpdateNoteRequest {
	return &officev1.UpdateNoteRequest{Note: &officev1.Note{Id: id}, UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{"alias"}}}
}

func officeProbes(t *testing.T, w *world) []probe {
	t.Helper()
	ref := fixed(&officev1.Ref{Id: "key1"})
	own, shared, all := []string{ownerMarker}, []string{ownerMarker, tenantMarker}, []string{ownerMarker, tenantMarker, staffMarker}
	note := func() string { return run(w, officev1.NoteCreate(newNote(newKey()))).GetId() }
	return slices.Concat(
		readProbes(
			stored{officev1.NoteConcern, "key1", own, `owner = "alice"`},
			stored{officev1.ProfileConcern, "key1", shared, `tenant = "acme"`},
			stored{officev1.ProfileConcern, "key2", own, `owner = "alice"`},
			stored{officev1.BoardConcern, "key1", all, `tenant = "acme"`},
			stored{concern: officev1.LedgerConcern, key: "key1", shows: []string{staffMarker}},
			stored{concern: "note_alias", key: "alias"},
			stored{concern: "note_by_text", key: "key1"},
			stored{concern: "setting", key: "key1"},
		),
		w.transactionProbes(t, officev1.Office_UpdateNote_FullMethodName, touch(note())),
		[]probe{
			{path: officev1.Office_CreateNote_FullMethodName, request: fixed(&officev1.Note{})},
			{
				path:    officev1.Office_CreateNote_FullMethodName,
				request: fixed(&officev1.Note{Owner: "alice", Tenant: "acme"}), others: codes.PermissionDenied,
			},
			{path: officev1.Office_ReadNote_FullMethodName, request: ref, shows: own, others: codes.NotFound},
			{path: officev1.Office_UpdateNote_FullMethodName, request: fixed(touch(note())), shows: own, others: codes.NotFound},
			{
				path:    officev1.Office_DeleteNote_FullMethodName,
				request: func() proto.Message { return &officev1.Ref{Id: note()} }, shows: own, others: codes.NotFound,
			},
			{
				path: officev1.Office_ReadSalary_FullMethodName, request: ref, shows: own,
				others: codes.PermissionDenied, outsider: codes.NotFound,
			},
			{path: officev1.Office_ShowProfile_FullMethodName, request: ref, shows: shared, outsider: codes.NotFound},
			{path: officev1.Office_Ask_FullMethodName, request: ref},
			{path: queryMethod, request: fixed(queryOf(officev1.Office_ShowProfile_FullMethodName, "key1")), shows: shared, enough: first},
			{path: queryMethod, request: fixed(queryOf(officev1.Office_ReadNote_FullMethodName, "key1")), shows: own, enough: first},
			{path: queryMethod, request: fixed(queryOf(officev1.Office_ReadSalary_FullMethodName, "key1")), shows: own, enough: first},
			{
				path: queryMethod, request: fixed(queryOf(officev1.Office_ExportSalary_FullMethodName, "key1")),
				owner: codes.PermissionDenied, others: codes.PermissionDenied,
			},
			{path: officev1.Office_Gather_FullMethodName, request: ref, shows: all},
			{
				path: officev1.Office_Negotiate_FullMethodName, request: ref, shows: own,
				owner: codes.FailedPrecondition, others: codes.FailedPrecondition,
			},
			{
				path: officev1.Office_Remind_FullMethodName, request: fixed(&officev1.Ref{Id: "key0"}),
				owner: codes.NotFound, others: codes.NotFound,
			},
			{path: officev1.Office_IsPaid_FullMethodName, request: ref},
			{path: officev1.Office_Follow_FullMethodName, request: ref, shows: all},
		},
	)
}

// incidental matches transaction IDs, which differ between equal requests.
var incidental = regexp.MustCompile(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`)

// summary returns the messages, the status and the names of the headers of a gRPC call, without the key.
func summary(c *call, st *status.Status, key string) string {
	text := fmt.Sprintf("%v %q %v %q", st.Code(), st.Message(), slices.Sorted(maps.Keys(c.header)), c.messages)
	for _, detail := range st.Details() {
		text += fmt.Sprint(" ", detail)
	}
	return incidental.ReplaceAllString(strings.ReplaceAll(text, key, "KEY"), "ID")
}

func invisibleLooksMissing(t *testing.T, w *world) {
	t.Helper()
	type request func(key string) proto.Message
	ref := func(key string) proto.Message { return &officev1.Ref{Id: key} }
	compare := func(who caller, path, invisible string, in request, headers ...string) {
		t.Helper()
		probe := func(key string) string {
			c, st := w.grpc(t, who, path, in(key), headers...)
			return summary(c, st, key)
		}
		got, want := probe(invisible), probe("key0")
		if got != want {
			t.Errorf("%s %v as %s:\ninvisible: %s\nmissing:   %s", path, headers, who.label, got, want)
		}
	}
	for _, who := range []caller{w.other, w.outsider} {
		for _, headers := range [][]string{
			nil, {"if-match", `"1"`}, {"if-match", `"9"`}, {"if-match", "*"}, {"if-none-match", "*"}, {"if-none-match", `"1"`},
		} {
			compare(who, officev1.Office_ReadNote_FullMethodName, "key1", ref, headers...)
			compare(who, officev1.Office_DeleteNote_FullMethodName, "key1", ref, headers...)
			compare(who, officev1.Office_UpdateNote_FullMethodName,
				"key1", func(key string) proto.Message { return touch(key) }, headers...)
			compare(who, officev1.Office_ReadSalary_FullMethodName, "key2", ref, headers...)
			if headers != nil && headers[0] == "if-match" { // this function would reveal the instance, but the precondition must not
				compare(who, officev1.Office_ShowProfile_FullMethodName, "key2", ref, headers...)
			}
		}
		compare(who, queryMethod, "key1", func(key string) proto.Message { return queryOf(officev1.Office_ReadNote_FullMethodName, key) })
		for of, key := range map[string]string{officev1.NoteConcern: "key1", officev1.ProfileConcern: "key2"} {
			compare(who, edgev1.ReadService_Read_FullMethodName, key, func(key string) proto.Message {
				return &edgev1.ReadRequest{Concern: of, Keys: []string{key}}
			})
			compare(who, edgev1.ReadService_List_FullMethodName, key, func(key string) proto.Message {
				return &edgev1.ListRequest{
					Concern: of, Filter: "id = " + key, PageSize: 1, Consistency: edgev1.Consistency_CONSISTENCY_LINEARIZABLE,
				}
			})
			compare(who, edgev1.PushService_Subscribe_FullMethodName, key, func(key string) proto.Message {
				return &edgev1.SubscribeRequest{Concern: of, Key: key, Content: edgev1.SubscribeRequest_VERSION}
			})
		}
	}
}

func listsHideFields(t *testing.T, w *world) {
	t.Helper()
	for _, in := range []*edgev1.ListRequest{
		{Concern: officev1.ProfileConcern, Filter: `salary = "OWNER*"`},
		{Concern: officev1.ProfileConcern, Filter: `owner = "alice"`, OrderBy: "salary"},
		{Concern: officev1.BoardConcern, Filter: `rating > "S"`},
		{Concern: officev1.BoardConcern, Filter: "pinned:*"}, // it holds an instance with a rule of its own
	} {
		if _, st := w.grpc(t, w.other, edgev1.ReadService_List_FullMethodName, in); st.Code() != codes.PermissionDenied {
			t.Errorf("%v: %v; want PERMISSION_DENIED", in, st.Err())
		}
	}
	const live = edgev1.PushService_SubscribeList_FullMethodName
	if _, st := w.grpc(t, w.other, live, &edgev1.SubscribeListRequest{
		Concern: officev1.ProfileConcern, Filter: `tenant = "acme" AND salary = "x"`,
	}); st.Err() == nil {
		t.Error("a live list can be filtered by another user's private field")
	}
	own := &edgev1.ListRequest{
		Concern: officev1.ProfileConcern, Filter: `owner = "alice" AND salary = "OWNER*"`, OrderBy: "salary",
		Consistency: edgev1.Consistency_CONSISTENCY_LINEARIZABLE,
	}
	if c, st := w.grpc(t, w.owner, edgev1.ReadService_List_FullMethodName, own); !c.has(ownerMarker) {
		t.Errorf("the owner's list lacks the profile: %v", st.Err())
	}
}

// subscribersGetOwnViews changes an instance while callers of all levels subscribe to it on every protocol.
func subscribersGetOwnViews(t *testing.T, w *world) {
	t.Helper()
	const path = edgev1.PushService_Subscribe_FullMethodName
	profile := run(w, officev1.ProfileCreate(&officev1.Profile{Id: newKey(), Owner: "alice", Tenant: "acme"}))
	var subscribed, ended sync.WaitGroup
	for _, via := range protocols() {
		for _, who := range w.callers {
			if !via.carries(method(path)) || !who.sees(tenantMarker) {
				continue
			}
			subscribed.Add(1)
			ready := sync.OnceFunc(subscribed.Done)
			ended.Go(func() {
				defer ready()
				c := &call{method: method(path), request: &edgev1.SubscribeRequest{Concern: officev1.ProfileConcern, Key: profile.GetId()}}
				c.enough = func(event string) bool {
					ready()
					return strings.Contains(event, "CHANGED")
				}
				if st := w.send(t, via, who, c); st.Err() != nil || !c.has(tenantMarker) || c.has(ownerMarker) != who.sees(ownerMarker) {
					t.Errorf("on %s as %s: %v, %q", via.name, who.label, st.Err(), &c.received)
				}
			})
		}
	}
	subscribed.Wait()
	run(w, officev1.ProfileUpdate(newProfile(profile.GetId()), "title", "salary"))
	ended.Wait()
}

func headersHideFields(t *testing.T, w *world) {
	t.Helper()
	const path = officev1.Office_ShowProfile_FullMethodName
	ref, tags := &officev1.Ref{Id: newKey()}, map[string][]string{}
	for _, salary := range []string{"1", "2"} {
		profile := newProfile(ref.GetId())
		profile.Salary = salary
		run(w, officev1.ProfileCreate(profile))
		for _, who := range []caller{w.owner, w.other} {
			c, _ := w.grpc(t, who, path, ref)
			for _, tag := range c.header.Get("etag") {
				_, hash, _ := strings.Cut(tag, "-") // the version before it is public, and never repeats
				tags[who.Name] = append(tags[who.Name], hash)
			}
		}
		run(w, officev1.ProfileDelete(ref.GetId()))
	}
	if own, other := tags[w.owner.Name], tags[w.other.Name]; len(own) != 2 || len(other) != 2 || own[0] == own[1] || other[0] != other[1] {
		t.Errorf("the owner's ETags are %v, and must differ; another user's are %v, and must not", own, other)
	}
	if _, st := w.grpc(t, w.other, path, &officev1.Ref{Id: "key1"}, "rkcy-explain", "true"); st.Code() != codes.PermissionDenied {
		t.Errorf("an explanation for an end user: %v", st.Err())
	}
}

func runningTransactionIsPrivate(t *testing.T, w *world) {
	t.Helper()
	c, st := w.grpc(t, w.owner, officev1.Office_Remind_FullMethodName, &officev1.Ref{Id: "key1"}, "prefer", "respond-async")
	if st.Err() != nil || len(c.header.Get("location")) != 1 {
		t.Fatalf("%v, %v", c.header, st.Err())
	}
	id := c.header.Get("rkcy-txn-id")[0]
	ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(t.Context(), "authorization", "Bearer "+w.owner.token),
		3*time.Minute)
	defer cancel()
	transactions := adminv1.NewTransactionServiceClient(w.Conn())
	for ; ; time.Sleep(100 * time.Millisecond) {
		got, err := transactions.GetTransaction(ctx, &adminv1.GetTransactionRequest{Id: id})
		if want := (&adminv1.TransactionStatus{Id: id, State: got.GetState()}); err != nil || !proto.Equal(got, want) ||
			want.GetState() == adminv1.TransactionStatus_STATE_ABORTED {
			t.Fatalf("%v, %v; want only the ID and the state of an unfinished transaction", got, err)
		}
		if got.GetState() == adminv1.TransactionStatus_STATE_SLEEPING {
			break
		}
	}
	hidden := func() {
		for _, who := range []caller{w.other, w.outsider} {
			as := metadata.NewOutgoingContext(ctx, metadata.Pairs("authorization", "Bearer "+who.token))
			for _, id := range []string{id, txn.NewID().String()} {
				got, err := transactions.GetTransaction(as, &adminv1.GetTransactionRequest{Id: id})
				if want := (&adminv1.TransactionStatus{Id: id, State: adminv1.TransactionStatus_STATE_UNKNOWN}); err != nil ||
					!proto.Equal(got, want) {
					t.Errorf("as %s: %v, %v; want %v", who.label, got, err, want)
				}
			}
		}
	}
	hidden()
	if _, err := transactions.CancelTransaction(ctx,
		&adminv1.CancelTransactionRequest{Id: id}); status.Code(err) != codes.PermissionDenied {
		t.Fatalf("the submitter's cancellation: %v, want PERMISSION_DENIED", err)
	}
	asAdmin := metadata.NewOutgoingContext(ctx, metadata.Pairs("authorization", "Bearer "+w.callers[len(w.callers)-1].token))
	if _, err := transactions.CancelTransaction(asAdmin, &adminv1.CancelTransactionRequest{Id: id}); err != nil {
		t.Fatal(err)
	}
	got, err := transactions.WaitTransaction(ctx, &adminv1.WaitTransactionRequest{Id: id})
	if err != nil || got.GetState() != adminv1.TransactionStatus_STATE_ABORTED || got.GetError().GetCode().String() != "CODE_CANCELLED" {
		t.Errorf("%v, %v; want an aborted transaction with the code CODE_CANCELLED", got, err)
	}
	hidden()
}

func trustedTransactionCannotBeCanceled(t *testing.T, w *world) {
	t.Helper()
	alice := w.owner.Principal
	alice.Kind = auth.KindJWT
	ctx, cancel := context.WithTimeout(txn.WithCaller(t.Context(), alice.Caller()), 2*time.Minute)
	defer cancel()
	key := newKey()
	create := officev1.LedgerCreate(&officev1.Ledger{Id: key}).At(time.Now().Add(5 * time.Minute))
	if _, err := txn.Do(ctx, w, txn.ScheduleCall(create.Concern, key, "fee", create)); err != nil {
		t.Fatal(err)
	}
	var fee string
	testkit.Until(t, "the call is listed", func() bool {
		for _, waiting := range w.Waiting() {
			if waiting.GetKey() == key {
				fee = waiting.GetTxnId()
			}
		}
		return fee != ""
	})
	for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) { // a transaction in transit may not be found yet
		_, st := w.grpc(t, w.owner, adminv1.TransactionService_CancelTransaction_FullMethodName,
			&adminv1.CancelTransactionRequest{Id: fee})
		if st.Code() == codes.PermissionDenied {
			return
		} else if st.Code() != codes.NotFound {
			t.Fatalf("%v; want PERMISSION_DENIED", st.Err())
		}
	}
	t.Error("the transaction was not found")
}
