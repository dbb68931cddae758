package access

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/fstest"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pglist"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/sensitive"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	studiov1 "github.com/rocketcycle/rocketcycle/test/internal/apps/studio/proto/studio/v1"
)

// bookings implements studiov1.BookingHandler.
type bookings struct{}

func (bookings) Quote(_ concern.Context, b *studiov1.Booking, _ *studiov1.Ref) (*studiov1.Booking, error) {
	return nil, txn.Errorf(errcode.FailedPrecondition, "it says %s", b.GetDiary())
}

// studio implements studiov1.StudioHandler. Watch sends its booking at once, and again for each value in resend.
type studio struct{ resend chan struct{} }

func (studio) SaveTutor(tx txn.Tx, in *studiov1.Tutor) (*studiov1.Tutor, error) {
	return studiov1.Tutors(tx).Update(in, "title", "fee").Get()
}

func (studio) Roster(tx txn.Tx, in *studiov1.Ref) (*studiov1.Roll, error) {
	all, err := studiov1.Bookings(tx).Trusted().OfOrg(in.GetId()).List()
	return &studiov1.Roll{Bookings: all}, err
}

func (studio) Peek(tx txn.Tx, in *studiov1.Ref) (*studiov1.Booking, error) {
	return studiov1.Bookings(tx).Read(in.GetId()).Get()
}

func (studio) Cite(tx txn.Tx, in *studiov1.Ref) (*studiov1.Ref, error) {
	_, err := studiov1.Bookings(tx).Quote(in.GetId(), in).Get()
	return in, err
}

func (studio) CiteByHand(ctx context.Context, runner txn.Runner, in *studiov1.Ref) (*studiov1.Ref, error) {
	_, err := txn.Do(ctx, runner, studiov1.BookingQuote(in.GetId(), in))
	return in, err
}

func (s studio) Watch(runner txn.Runner, in *studiov1.Ref, stream grpc.ServerStreamingServer[studiov1.Booking]) error {
	for more := true; more; _, more = <-s.resend {
		booking, err := txn.Do(stream.Context(), runner, studiov1.BookingRead(in.GetId()))
		if err != nil {
			return err
		}
		if err := stream.Send(booking); err != nil {
			return err
		}
	}
	return nil
}

func studioApplication(handler studio) platform.Application {
	app := platform.Application{
		Name: "studio",
		Concerns: []platform.Concern{
			studiov1.NewStaffer(nil), studiov1.NewBooking(bookings{}), studiov1.NewTutor(nil),
			studiov1.NewCart(nil), studiov1.NewItem(nil),
		},
		Services: []platform.Service{studiov1.NewStudio(handler)},
	}
	sql := "-- +goose Up\n"
	for _, m := range node.Application(app).Mappings() {
		sql += pg.Schema(m)
	}
	app.Migrations = fstest.MapFS{"00001_tables.sql": {Data: []byte(sql)}}
	return app
}

func staffer(user string, role studiov1.Role) *studiov1.Staffer {
	return &studiov1.Staffer{Id: studiov1.StafferKey{Org: "yoga", User: user}.String(), Role: role}
}

// booking returns a booking of alice, who is no member of its tenant.
func booking(id string) *studiov1.Booking {
	return &studiov1.Booking{Id: id, Customer: "alice", Org: "yoga", Class: tenantMarker, Diary: ownerMarker, Injuries: ownerMarker}
}

// lineLog keeps the lines that a platform writes to the log of a test.
type lineLog struct {
	testing.TB
	mu    sync.Mutex
	lines []string
}

func (l *lineLog) Log(args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines = append(l.lines, fmt.Sprint(args...))
	l.TB.Log(args...)
}

// count returns the number of lines that have all the given parts.
func (l *lineLog) count(parts ...string) (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, line := range l.lines {
		if !slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(line, part) }) {
			n++
		}
	}
	return n
}

// startStudio runs the application with the booking b1. The other user is a teacher, and the outsider a cleaner.
func startStudio(t *testing.T, cfg platformtest.Config) (*world, *lineLog) {
	t.Helper()
	t.Parallel()
	log := &lineLog{TB: t}
	cfg.Partitions, cfg.SessionTimeout = 1, time.Minute
	w := &world{Platform: platformtest.Start(log, cfg), t: t, transport: &http.Transport{DisableCompression: true}}
	t.Cleanup(w.transport.CloseIdleConnections)
	w.owner = w.user("alice", ownerMarker, tenantMarker)
	w.other = w.teacher()
	w.outsider = w.user("carl")
	run(w, studiov1.StafferCreate(staffer("carl", studiov1.Role_CLEANER)))
	run(w, studiov1.BookingCreate(booking("b1")))
	return w, log
}

func (w *world) user(name string, markers ...string) caller {
	p := auth.Principal{Name: name}
	return caller{p, name, w.Token(p), markers}
}

func (w *world) teacher() caller {
	who := w.user(newKey(), tenantMarker)
	run(w, studiov1.StafferCreate(staffer(who.Name, studiov1.Role_TEACHER)))
	return who
}

func (w *world) dismiss(who caller) {
	run(w, studiov1.StafferDelete(studiov1.StafferKey{Org: "yoga", User: who.Name}))
}

func TestStudio(t *testing.T) {
	handler, dsn := studio{resend: make(chan struct{})}, platformtest.Database(t)
	w, log := startStudio(t, platformtest.Config{Application: studioApplication(handler), DSN: dsn})
	addBookingsOfOthers(t, dsn)
	t.Run("readers and owners see a booking on every path", func(t *testing.T) { readersSeeBookings(t, w) })
	t.Run("a list names its tenant or its owner", func(t *testing.T) { listsOfReaders(t, w) })
	t.Run("sensitive fields are for owners", func(t *testing.T) { sensitiveFieldsAreForOwners(t, w) })
	t.Run("staff cannot write back a masked number", func(t *testing.T) { maskedNumbersAreKept(t, w) })
	t.Run("no stream has a change from after a removal", func(t *testing.T) { removalPrecedesChanges(t, w, handler) })
	t.Run("development explains what a user has not got", func(t *testing.T) {
		for _, line := range provokeLogLines(t, w) {
			if n := log.count(line...); n != 1 {
				t.Errorf("%d lines with %q, want 1", n, line)
			}
		}
	})
}

// addBookingsOfOthers makes the table so large that a list without an index is refused.
func addBookingsOfOthers(t *testing.T, dsn string) {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), dsn)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	_, err = conn.Exec(t.Context(), fmt.Sprintf(`INSERT INTO booking SELECT 'x' || n, 'user' || n %% 5000, 'org' || n %% 5000,
		'', '', '', 1, now() FROM generate_series(1, %d) n; ANALYZE booking`, pglist.LargeTable*11/10))
	if err != nil {
		t.Fatal(err)
	}
}

func readersSeeBookings(t *testing.T, w *world) {
	t.Helper()
	const name, ofYoga = studiov1.BookingConcern, `org = "yoga"`
	for _, c := range []struct {
		path    string
		request proto.Message
		// hidden is the code for a user who does not see the booking.
		hidden codes.Code
	}{
		{edgev1.ReadService_Read_FullMethodName, &edgev1.ReadRequest{Concern: name, Keys: []string{"b1"}}, codes.OK},
		{listMethod, listOf(name, ofYoga), codes.OK},
		{watchMethod, &edgev1.SubscribeRequest{Concern: name, Key: "b1"}, codes.OK},
		{liveMethod, &edgev1.SubscribeListRequest{Concern: name, Filter: ofYoga, Linearizable: true}, codes.OK},
		{queryMethod, queryOf(studiov1.Studio_Roster_FullMethodName, "yoga"), codes.OK},
		{queryMethod, queryOf(studiov1.Studio_ReadBooking_FullMethodName, "b1"), codes.OK},
		{studiov1.Studio_Roster_FullMethodName, &studiov1.Ref{Id: "yoga"}, codes.OK},
		{studiov1.Studio_ReadBooking_FullMethodName, &studiov1.Ref{Id: "b1"}, codes.NotFound},
		{studiov1.Studio_Peek_FullMethodName, &studiov1.Ref{Id: "b1"}, codes.NotFound},
	} {
		for _, who := range []caller{w.other, w.owner, w.outsider, w.user("stranger")} {
			got, st := w.grpc(t, who, c.path, c.request) // it fails the test for a marker that who may not see
			want := c.hidden
			if who.sees(tenantMarker) {
				want = codes.OK
			}
			if st.Code() != want || slices.ContainsFunc(who.markers, func(marker string) bool { return !got.has(marker) }) {
				t.Errorf("%s {%v} as %s: %v, %v; want %v with %v", c.path, c.request, who.label, got.messages, st.Err(), want, who.markers)
			}
		}
	}
}

func listsOfReaders(t *testing.T, w *world) {
	t.Helper()
	for _, c := range []struct {
		who    caller
		filter string
		want   codes.Code
	}{
		{w.owner, `customer = "alice"`, codes.OK},
		{w.owner, `org = "yoga" AND diary:*`, codes.OK},
		{w.other, `org = "yoga" AND class:*`, codes.OK},
		{w.other, `class:*`, codes.InvalidArgument},
		{w.other, `customer = "alice"`, codes.InvalidArgument},
		{w.owner, `customer = "alice" OR class:*`, codes.InvalidArgument},
		{w.other, `org = "yoga" AND diary:*`, codes.PermissionDenied},
		{w.other, `org = "yoga" AND injuries:*`, codes.PermissionDenied},
	} {
		for path, request := range map[string]proto.Message{
			listMethod: listOf(studiov1.BookingConcern, c.filter),
			liveMethod: &edgev1.SubscribeListRequest{Concern: studiov1.BookingConcern, Filter: c.filter, Linearizable: true},
		} {
			if got, st := w.grpc(t, c.who, path, request); st.Code() != c.want || got.has(tenantMarker) != (c.want == codes.OK) {
				t.Errorf("%s %s as %s: %v, %v; want %v", path, c.filter, c.who.label, got.messages, st.Err(), c.want)
			}
		}
	}
}

func sensitiveFieldsAreForOwners(t *testing.T, w *world) {
	t.Helper()
	const name = studiov1.TutorConcern
	run(w, studiov1.TutorCreate(tutor(t, ownerMarker)))
	for path, request := range map[string]proto.Message{
		edgev1.ReadService_Read_FullMethodName: &edgev1.ReadRequest{Concern: name, Keys: []string{"t1"}},
		listMethod:                             listOf(name, `account.bank:* AND phone:*`),
		watchMethod:                            &edgev1.SubscribeRequest{Concern: name, Key: "t1"},
		liveMethod:                             &edgev1.SubscribeListRequest{Concern: name, Linearizable: true},
		queryMethod:                            queryOf(studiov1.Studio_ReadTutor_FullMethodName, "t1"),

		studiov1.Studio_ReadTutor_FullMethodName: &studiov1.Ref{Id: "t1"},
	} {
		for _, who := range []caller{w.other, w.owner, w.outsider} {
			if got, st := w.grpc(t, who, path, request); !got.has(plainMarker) || got.has(ownerMarker) != who.sees(ownerMarker) {
				t.Errorf("%s as %s: %v, %v", path, who.label, got.messages, st.Err())
			}
		}
	}
	w.grpc(t, caller{label: "a visitor"}, studiov1.Studio_ReadTutor_FullMethodName, &studiov1.Ref{Id: "t1"})
	for _, filter := range []string{`tax_number = "O*"`, `fee > 1`, `account.number = "O*"`} {
		if _, st := w.grpc(t, w.other, listMethod, listOf(name, filter)); st.Code() != codes.PermissionDenied {
			t.Errorf("%s: %v, want PERMISSION_DENIED", filter, st.Err())
		}
	}
}

func maskedNumbersAreKept(t *testing.T, w *world) {
	t.Helper()
	const save, update = studiov1.Studio_SaveTutor_FullMethodName, studiov1.Studio_UpdateTutor_FullMethodName
	run(w, studiov1.TutorCreate(&studiov1.Tutor{Id: "t2", TaxNumber: "1", Fee: 5000}))
	masked := &studiov1.Tutor{Id: "t2", Title: "new", TaxNumber: sensitive.MaskText}
	updating := func(paths ...string) proto.Message {
		return &studiov1.UpdateTutorRequest{Tutor: masked, UpdateMask: &fieldmaskpb.FieldMask{Paths: paths}}
	}
	for i, c := range []struct {
		path    string
		request proto.Message
		want    codes.Code
		fee     int64
	}{
		{save, masked, codes.InvalidArgument, 5000},
		{update, updating("title", "fee"), codes.InvalidArgument, 5000},
		{update, updating(txn.AllFields), codes.InvalidArgument, 5000},
		{update, updating("title", "tax_number"), codes.OK, 5000},
		{save, &studiov1.Tutor{Id: "t2", Fee: 6000}, codes.OK, 6000},
		{update, updating("fee"), codes.OK, 0},
		{save, masked, codes.OK, 0}, // there is nothing to lose
	} {
		_, st := w.grpc(t, caller{label: "an admin"}, c.path, c.request)
		if got := run(w, studiov1.TutorRead("t2")); st.Code() != c.want || got.GetFee() != c.fee || got.GetTaxNumber() != "1" {
			t.Errorf("case %d: %v, and then {%v}; want %v and the fee %d", i, st.Err(), got, c.want, c.fee)
		}
	}
}

// The change follows the removal at once, while the edge's cache still has the membership.
func removalPrecedesChanges(t *testing.T, w *world, handler studio) {
	t.Helper()
	const name = studiov1.BookingConcern
	for path, request := range map[string]proto.Message{
		watchMethod: &edgev1.SubscribeRequest{Concern: name, Key: "b2"},
		liveMethod:  &edgev1.SubscribeListRequest{Concern: name, Filter: `org = "yoga"`, Linearizable: true},
		queryMethod: queryOf(studiov1.Studio_Peek_FullMethodName, "b2"),

		studiov1.Studio_Watch_FullMethodName: &studiov1.Ref{Id: "b2"},
	} {
		who := w.teacher()
		run(w, studiov1.BookingCreate(booking("b2")))
		remove := sync.OnceFunc(func() {
			w.dismiss(who)
			run(w, studiov1.BookingUpdate(&studiov1.Booking{Id: "b2", Class: staffMarker}, "class"))
			if path == studiov1.Studio_Watch_FullMethodName {
				handler.resend <- struct{}{}
				close(handler.resend)
			}
		})
		c := &call{method: method(path), request: request, enough: func(string) bool {
			remove()
			return false
		}}
		if st := w.send(t, protocols()[0], who, c); !c.has(tenantMarker) { // send fails the test if the change arrives
			t.Errorf("%s: %v, %v; want the booking as it was before the removal", path, c.messages, st.Err())
		}
		run(w, studiov1.BookingDelete("b2"))
	}
}

// provokeLogLines makes calls that a rule affects, and returns parts of the lines that development logs for them.
func provokeLogLines(t *testing.T, w *world) [][]string {
	t.Helper()
	for range 2 {
		w.grpc(t, w.outsider, studiov1.Studio_Roster_FullMethodName, &studiov1.Ref{Id: "yoga"})
	}
	for _, path := range []string{studiov1.Studio_Cite_FullMethodName, studiov1.Studio_CiteByHand_FullMethodName} {
		if _, st := w.grpc(t, w.other, path, &studiov1.Ref{Id: "b1"}); !strings.Contains(st.Message(), "may not see") {
			t.Errorf("%s: %v, want a concealed error", path, st.Err())
		}
	}
	return [][]string{
		{"has lost a studio.v1.Booking", "Studio/Roster"},
		{"method=Cite ", "it says " + ownerMarker},
		{"method=CiteByHand", "it says " + ownerMarker},
	}
}

func TestStudioInProduction(t *testing.T) {
	var w *world
	app := studioApplication(studio{})
	// The interceptor removes a teacher after its read has been authorized, but before the response is masked.
	app.Interceptors = []grpc.UnaryServerInterceptor{
		func(ctx context.Context, in any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
			out, err := next(ctx, in)
			if info.FullMethod != studiov1.Studio_ReadBooking_FullMethodName || err != nil {
				return out, err
			}
			p, _ := auth.PrincipalFrom(ctx)
			w.dismiss(caller{Principal: p})
			if ref, _ := in.(*studiov1.Ref); ref.GetId() == "replaced" {
				return booking("other"), nil
			}
			return out, nil
		},
	}
	w, log := startStudio(t, platformtest.Config{Application: app, RequireCredentials: true})
	t.Run("a read is masked with the role that has authorized it", func(t *testing.T) {
		read := func(id string) (*call, *status.Status) {
			return w.grpc(t, w.teacher(), studiov1.Studio_ReadBooking_FullMethodName, &studiov1.Ref{Id: id})
		}
		if c, st := read("b1"); !c.has(tenantMarker) {
			t.Errorf("%v, %v; want the booking", c.messages, st.Err())
		}
		run(w, studiov1.BookingCreate(booking("replaced")))
		if c, st := read("replaced"); st.Code() != codes.NotFound {
			t.Errorf("the response of an interceptor: %v, %v; want NOT_FOUND", c.messages, st.Err())
		}
	})
	t.Run("the log has no user's data", func(t *testing.T) {
		for _, line := range provokeLogLines(t, w) {
			if log.count(line...) > 0 {
				t.Errorf("the log has %q", line)
			}
		}
	})
}
