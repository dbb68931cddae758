package codegen_test

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	edgeserver "github.com/rocketcycle/rocketcycle/internal/edge/server"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/existing"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/teller"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

type accounts struct{}

func (accounts) Credit(_ concern.Context, a *account.Account, in *account.Amount) (*account.Account, error) {
	a.Balance += in.GetValue()
	return a, nil
}

func (accounts) Debit(_ concern.Context, a *account.Account, in *account.Amount) (*account.Account, error) {
	a.Balance -= in.GetValue()
	if a.GetBalance() < 0 {
		return nil, txn.Errorf(errcode.FailedPrecondition, "%s is short", a.GetId())
	}
	return a, nil
}

// clerk implements teller.TellerHandler.
type clerk struct{}

func (clerk) Move(tx txn.Tx, in *teller.MoveRequest) (*account.Account, error) {
	if in.GetFrom() == in.GetTo() {
		return nil, txn.Errorf(errcode.InvalidArgument, "the accounts are the same")
	}
	tx.About(account.AccountConcern, in.GetFrom())
	account.Accounts(tx).Credit(in.GetTo(), in.GetAmount())
	return account.Accounts(tx).Debit(in.GetFrom(), in.GetAmount()).Get()
}

func (c clerk) MoveBack(tx txn.Tx, in *teller.MoveRequest) (*account.Account, error) {
	return c.Move(tx, move(in.GetTo(), in.GetFrom(), in.GetAmount().GetValue()))
}

func (clerk) MoveTwice(saga txn.Saga, in *teller.MoveRequest) (*account.Account, error) {
	if saga.Version() != 2 {
		return nil, txn.Errorf(errcode.Internal, "the saga has version %d", saga.Version())
	}
	txn.Call(saga, teller.TellerMove(in))
	return txn.Call(saga, teller.TellerMove(in)).Get()
}

func (clerk) Balance(tx txn.Tx, in *teller.Key) (*account.Amount, error) {
	a, err := account.Accounts(tx).Read(in.GetId()).Get()
	return &account.Amount{Value: a.GetBalance()}, err
}

func (clerk) Audit(ctx context.Context, runner txn.Runner, in *teller.Key) (*account.Amount, error) {
	return txn.Do(ctx, runner, teller.TellerBalance(in))
}

func (c clerk) Statement(runner txn.Runner, in *teller.Key, stream grpc.ServerStreamingServer[account.Amount]) error {
	balance, err := c.Audit(stream.Context(), runner, in)
	if err != nil {
		return err
	}
	return stream.Send(balance)
}

func (clerk) Upload(txn.Runner, grpc.ClientStreamingServer[account.Amount, teller.Key]) error {
	return errors.ErrUnsupported
}

func (clerk) Chat(txn.Runner, grpc.BidiStreamingServer[teller.Key, teller.Key]) error {
	return errors.ErrUnsupported
}

func move(from, to string, value int64) *teller.MoveRequest {
	return &teller.MoveRequest{From: from, To: to, Amount: &account.Amount{Value: value}}
}

// branch is the generated Teller service behind an edge. Account a starts with 10, and b with 0.
type branch struct {
	teller.TellerClient
	t      *testing.T
	runner *concerntest.Runner
	edge   *edgetest.Edge
}

func newBranch(t *testing.T) *branch {
	t.Helper()
	s := teller.NewTeller(clerk{})
	r := concerntest.NewRunner(t, concerntest.Config{
		Concerns: []rkcyimpl.Concern{account.NewAccount(accounts{}), existing.NewSeat(nil)}, Functions: s.Functions,
	})
	r.Put(&account.Account{Id: "a", Balance: 10}, &account.Account{Id: "b"})
	e := edgetest.Start(t, edgetest.Config{Services: []service.Definition{s}, Runner: r})
	return &branch{teller.NewTellerClient(e.GRPC()), t, r, e}
}

// want checks the code of a call's error, and the balance of account a afterwards.
func (b *branch) want(code codes.Code, balance int64) func(any, error) {
	return func(_ any, err error) {
		b.t.Helper()
		if got := b.runner.Instance(account.AccountConcern, "a").(*account.Account).GetBalance(); status.Code(err) != code ||
			got != balance {
			b.t.Errorf("error %v and balance %d, want %v and %d", err, got, code, balance)
		}
	}
}

func (b *branch) with(pairs ...string) context.Context {
	return metadata.AppendToOutgoingContext(b.t.Context(), pairs...)
}

func TestGeneratedCRUDMethods(t *testing.T) {
	b, ctx := newBranch(t), t.Context()
	first, err := b.Create(b.with("idempotency-key", "k"), &teller.CreateRequest{})
	if _, bad := txn.ParseID(first.GetId()); err != nil || bad != nil {
		t.Fatalf("a create without a key returned %v, %v", first, err)
	}
	if again, err := b.Create(b.with("idempotency-key", "k"), &teller.CreateRequest{}); err != nil || again.GetId() != first.GetId() {
		t.Errorf("the retry created %v, %v; want the key %s", again, err, first.GetId())
	}
	b.want(codes.AlreadyExists, 10)(b.Create(ctx, &teller.CreateRequest{Account: &account.Account{Id: "a"}}))
	b.want(codes.InvalidArgument, 10)(b.CreateSeat(ctx, &existing.Seat{}))
	b.want(codes.OK, 10)(b.CreateSeat(ctx, &existing.Seat{Id: seatKey}))

	if got, err := b.Read(ctx, &teller.Key{Id: "a"}); err != nil || got.GetBalance() != 10 {
		t.Errorf("read returned %v, %v", got, err)
	}
	b.want(codes.InvalidArgument, 10)(b.Read(ctx, &teller.Key{}))

	update := func(balance int64, paths ...string) (any, error) {
		return b.Update(ctx, &teller.UpdateRequest{
			Account: &account.Account{Id: "a", Balance: balance}, UpdateMask: &fieldmaskpb.FieldMask{Paths: paths},
		})
	}
	b.want(codes.OK, 7)(update(7, "balance"))
	b.want(codes.OK, 8)(update(8, txn.AllFields))
	for _, paths := range [][]string{nil, {"id"}, {"balanse"}, {txn.AllFields, "balanse"}} {
		b.want(codes.InvalidArgument, 8)(update(9, paths...))
	}
	b.want(codes.InvalidArgument, 8)(b.Update(ctx, &teller.UpdateRequest{}))

	b.want(codes.OK, 8)(b.Delete(ctx, first))
	b.want(codes.NotFound, 8)(b.Read(ctx, &teller.Key{Id: first.GetId()}))
}

func TestGeneratedForwardingMethods(t *testing.T) {
	b, ctx := newBranch(t), t.Context()
	b.want(codes.OK, 15)(b.Credit(ctx, &teller.CreditRequest{Id: "a", Value: 5}))
	b.want(codes.OK, 12)(b.Debit(ctx, &teller.DebitRequest{Id: "a", Amount: &account.Amount{Value: 3}}))
	b.want(codes.OK, 12)(b.Debit(ctx, &teller.DebitRequest{Id: "a"}))
	b.want(codes.FailedPrecondition, 12)(b.Debit(ctx, &teller.DebitRequest{Id: "a", Amount: &account.Amount{Value: 13}}))
	b.want(codes.InvalidArgument, 12)(b.Credit(ctx, &teller.CreditRequest{Value: 5}))
}

func TestGeneratedFunctionMethodHonorsHeaders(t *testing.T) {
	b, ctx := newBranch(t), t.Context()
	b.want(codes.InvalidArgument, 10)(b.Move(ctx, move("a", "a", 1)))
	b.want(codes.NotFound, 10)(b.Move(ctx, move("a", "nobody", 1)))

	var header metadata.MD
	b.want(codes.OK, 9)(b.Move(ctx, move("a", "b", 1), grpc.Header(&header)))
	tag := strings.Join(header.Get("etag"), ",")
	b.want(codes.OK, 8)(b.Move(b.with("if-match", tag), move("a", "b", 1)))
	b.want(codes.FailedPrecondition, 8)(b.Move(b.with("if-match", tag), move("a", "b", 1)))

	for range 2 {
		b.want(codes.OK, 7)(b.Move(b.with("idempotency-key", "k"), move("a", "b", 1)))
	}
	b.want(codes.OK, 6)(b.Move(b.with("prefer", "respond-async"), move("a", "b", 1), grpc.Header(&header)))
	if got := header.Get("preference-applied"); len(got) != 1 || got[0] != "respond-async" {
		t.Errorf("Preference-Applied is %q", got)
	}

	// If-None-Match reports "not modified" only for a function that is declared read-only.
	b.want(codes.OK, 6)(b.Balance(ctx, &teller.Key{Id: "a"}, grpc.Header(&header)))
	_, err := b.Balance(b.with("if-none-match", strings.Join(header.Get("etag"), ",")), &teller.Key{Id: "a"})
	if !strings.Contains(status.Convert(err).Message(), "not modified") {
		t.Errorf("a read with a current tag returned %v", err)
	}
}

func TestInternalFunctionIsOnlyForSagas(t *testing.T) {
	b, ctx := newBranch(t), t.Context()
	b.want(codes.OK, 6)(b.MoveTwice(ctx, move("a", "b", 2)))
	b.runner.Changes()
	b.want(codes.FailedPrecondition, 6)(b.MoveTwice(ctx, move("a", "b", 4)))
	if got := b.runner.Changes(); len(got) != 4 {
		t.Errorf("%d changes, want those of one move and its compensation", len(got))
	}
	for _, conn := range []grpc.ClientConnInterface{b.edge.GRPC(), b.edge.WebSocket()} {
		b.want(codes.PermissionDenied, 6)(teller.NewTellerClient(conn).MoveBack(ctx, move("a", "b", 1)))
	}
}

// Schedules and sources use Server.Call.
func TestPlatformCallsGeneratedMethod(t *testing.T) {
	b := newBranch(t)
	server, err := edge.NewServer(edge.Config{}, b.runner, teller.NewTeller(clerk{}))
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	request := &edgev1.Envelope{
		RequestId: "1", Method: "golden.teller.Teller/Move", IdempotencyKey: "tick",
		Body: []byte(`{"from":"a","to":"b","amount":{"value":1}}`),
	}
	for range 2 {
		schedule := auth.Principal{Kind: "schedule", Name: "rent", Role: auth.Submitter}
		id, _, err := (*edgeserver.Server)(server).Gateway().Call(t.Context(), schedule, true, request)
		b.want(codes.OK, 9)(id, err)
	}
}

func TestHandWrittenMethodsGetTheRunner(t *testing.T) {
	b := newBranch(t)
	if got, err := b.Audit(t.Context(), &teller.Key{Id: "a"}); err != nil || got.GetValue() != 10 {
		t.Errorf("Audit returned %v, %v", got, err)
	}
	stream, err := b.Statement(t.Context(), &teller.Key{Id: "a"})
	if err != nil {
		t.Fatal(err)
	}
	if got, err := stream.Recv(); err != nil || got.GetValue() != 10 {
		t.Errorf("Statement returned %v, %v", got, err)
	}
	if _, err := stream.Recv(); !errors.Is(err, io.EOF) {
		t.Errorf("the stream ended with %v", err)
	}
}

func TestInvalidServiceOptionsAreRejected(t *testing.T) {
	// The rpc under test is on line 5.
	const before = header + `import "google/api/annotations.proto"; import "rkcy/edge/v1/options.proto"; ` + cart +
		`message M { int32 n = 1; } message Key { string id = 1; } message Wide { string id = 1; int64 n = 2; } ` +
		`message Two { Cart cart = 1; string note = 2; }
		service CartCommands { option (rkcy.v1.commands).concern = "Cart"; rpc Add(M) returns (Cart); ` +
		`rpc Mail(M) returns (Cart) { option (rkcy.v1.command).external = {rejected_retry: STUCK}; } }
		`
	rpc := func(signature, options string) string {
		return "service S { rpc F" + signature + " { " + options + " } rpc Undo(Key) returns (M) { option (rkcy.v1.function) = {}; } }"
	}
	function := func(options string) string {
		return rpc("(M) returns (M)", "option (rkcy.v1.function) = {"+options+"};")
	}
	crud := func(signature, kind string) string { return rpc(signature, "option (rkcy.v1.crud) = "+kind+";") }
	forward := func(signature, to string) string { return rpc(signature, `option (rkcy.v1.forward) = "`+to+`";`) }
	const get = `option (google.api.http) = {get: "/f"};`
	for source, want := range map[string]string{
		function("saga: true, read_only: true"):              "a saga cannot be read-only",
		function(`partition_key: "realm"`):                   `partition_key is "realm", but must name a string or integer field of shop.M`,
		function("version: 1"):                               "only a saga has a version",
		function("saga: true, no_compensation: true"):        "a saga cannot be a step of another saga",
		function("read_only: true, no_compensation: true"):   "a read-only function needs no compensation",
		function(`compensation: "F", no_compensation: true`): "mutually exclusive",
		function(`compensation: "Redo"`): `compensation "Redo" is not a transaction function of S that writes; ` +
			`available functions: F, Undo`,
		function(`compensation: "Undo"`): "compensation Undo takes a shop.Key",
		function("") + " message SF {}": "the Go name SF, the constructor of the step, " +
			"is taken by message SF",
		crud("(Cart) returns (stream Cart)", "READ"):                  `remove the "stream" keyword`,
		crud("(Cart) returns (M)", "CREATE"):                          "must return a Concern message",
		crud("(Cart) returns (Cart)", "CRUD_UNSPECIFIED"):             "use CREATE, READ, UPDATE or DELETE",
		crud("(Two) returns (Cart)", "CREATE"):                        "must be Cart, or have one field, of type Cart",
		crud("(Wide) returns (Cart)", "DELETE"):                       `have one field, "string id"`,
		crud("(Two) returns (Cart)", "UPDATE"):                        "google.protobuf.FieldMask update_mask",
		forward("(Key) returns (Cart)", "Add"):                        "must name a Concern message and its command",
		forward("(Key) returns (Cart)", "Cart.Put"):                   "available commands: Add, Mail",
		forward("(Key) returns (Cart)", "Cart.Mail"):                  "only a saga can call it",
		forward("(Key) returns (M)", "Cart.Add"):                      "must return the result of Cart.Add",
		forward("(M) returns (Cart)", "Cart.Add"):                     `needs the field "string id"`,
		forward("(Wide) returns (Cart)", "Cart.Add"):                  "no field with the name and type of Wide.n",
		rpc("(M) returns (M)", "option (rkcy.v1.function) = {};"+get): "the rpc may write, but has only GET bindings",
		rpc("(Key) returns (Cart)", "option (rkcy.v1.crud) = DELETE;"+
			get): "the rpc may write, but has only GET bindings",
		rpc("(Key) returns (Cart)", "option (rkcy.v1.crud) = READ; option (rkcy.v1.function) = {};"): "mutually exclusive",
		rpc("(Key) returns (Cart)", "option (rkcy.v1.crud) = READ; option (rkcy.edge.v1.method).internal = true;"+
			get): "clients cannot call an internal rpc",
		`service S { option (rkcy.v1.commands).concern = "Cart"; rpc F(M) returns (M) { option (rkcy.v1.function) = {}; } }`: "" +
			"not valid in a command service",
	} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, "shop.proto"), []byte(before+source), 0o600); err != nil {
			t.Fatal(err)
		}
		_, err := generate(t, dir, "shop.proto")
		if err == nil || !strings.HasPrefix(err.Error(), "shop.proto:5: rpc S.F: ") ||
			!strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%s\ngot %v\nwant one error with %q", source, err, want)
		}
	}
}
