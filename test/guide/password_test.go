package guide

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/klauspost/compress/s2"
	"github.com/klauspost/compress/zstd"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	pb "github.com/rocketcycle/rocketcycle/test/guide/proto/login/v1"
)

func loginApplication(h pb.LoginServiceHandler) platform.Application {
	return platform.Application{
		Name: "login", Concerns: []platform.Concern{pb.NewUserAccount(nil), pb.NewQuota(nil)},
		Services: []platform.Service{pb.NewLoginService(h)},
	}
}

// loginPlatform runs the recipe with authentication, and with the issuer that its page shows.
type loginPlatform struct {
	pb.LoginServiceClient
	t       *testing.T
	addr    string
	name    string
	log     kafka.Config
	db      *pgx.Conn
	logFile string
}

// startLogin starts a platform whose database already has the account "old", so that its hash has never been in the log.
func startLogin(t *testing.T, oldHash []byte) *loginPlatform {
	t.Helper()
	dir, dsn := t.TempDir(), platformtest.Database(t)
	p := &loginPlatform{t: t, name: kafkatest.Name(t, "login"), log: kafkatest.Config(t), logFile: filepath.Join(dir, "log")}
	if err := writeKeys(dir); err != nil {
		t.Fatal(err)
	}
	tables := append([]byte("-- +goose Up\n"), must(os.ReadFile("proto/login/v1/login.rkcy.sql"))...)
	must(pgmigrate.Up(t.Context(), dsn, fstest.MapFS{"00001_tables.sql": {Data: tables}}, nil))
	p.db = must(pgx.Connect(t.Context(), dsn))
	t.Cleanup(func() { _ = p.db.Close(context.Background()) })
	must(p.db.Exec(t.Context(),
		"INSERT INTO user_account (id, name, password_hash, rkcy_version, rkcy_time) VALUES ('a1', 'old', $1, 1, now())", string(oldHash)))

	fences := Fences(t, "docs/guide/login.md")
	shown := fences[slices.IndexFunc(fences, func(f Fence) bool { return f.Language == "yaml" })].Text
	file := must(platformfile.Parse(fmt.Appendf(nil, "name: %s\nkafka: {bootstrap: %q}\nstorage: {targets: [{name: main, dsn: %q}]}\n%s\n",
		p.name, p.log.Bootstrap, dsn, strings.Join(shown, "\n")), "platform.yaml"))
	file.Edge.Auth.Issuers[0].Jwks = new(filepath.Join(dir, "jwks.json"))
	file.Edge.Auth.Keys = nil // the test needs no staff
	file.Edge.Http, file.Edge.Grpc = new("127.0.0.1:0"), new("127.0.0.1:0")
	file.Edge.Callers = []*platformv1.CallerLimit{{Caller: new("anonymous:*"), BudgetMs: new(int32(0))}}
	file.Storage.TraceCalls = new(true)
	file.Routing = new("log") // every request and response passes through Kafka
	app := node.Application(loginApplication(Login{KeyFile: filepath.Join(dir, "signing.key")}))
	file = app.Complete(file)
	must(must(rollout.PrepareUpdate(t.Context(), p.log, file)).Apply(t.Context(), "test"))

	output := must(os.Create(p.logFile))
	logger := slog.New(slog.NewTextHandler(output, &slog.HandlerOptions{Level: slog.LevelDebug}))
	n := must(node.New(node.Config{Application: app, Platform: file, Roles: node.AllRoles(), Logger: logger}.WithTestTimeouts()))
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- n.Run(ctx) }()
	t.Cleanup(func() {
		stop()
		if err := <-ended; err != nil || t.Failed() {
			t.Errorf("the node has ended with %v:\n%s", err, must(os.ReadFile(p.logFile)))
		}
		_ = output.Close()
	})
	select {
	case <-n.Ready():
	case err := <-ended:
		ended <- err
		t.FailNow()
	}
	p.addr = n.GRPCAddr()
	conn := must(client.New(client.Config{Addrs: []string{p.addr}, Timeout: testkit.Timeout}))
	t.Cleanup(conn.Close)
	p.LoginServiceClient = pb.NewLoginServiceClient(conn)
	return p
}

// contents returns everything that the platform has written, by topic, table or file.
func (p *loginPlatform) contents() map[string][]byte {
	ctx, all := p.t.Context(), map[string][]byte{"the log file": must(os.ReadFile(p.logFile))}
	admin, reader, decoder := must(kafka.NewAdmin(p.log)), must(kafka.NewReader(p.log)), must(zstd.NewReader(nil))
	defer admin.Close()
	defer reader.Close()
	defer decoder.Close()
	for topic, partitions := range must(admin.Topics(ctx)) {
		if !strings.Contains(topic, p.name) {
			continue
		}
		for n := range int32(partitions) {
			must(reader.ReadTo(ctx, logrecord.TopicPartition{Topic: topic, Partition: n}, kafka.OffsetBeginning,
				func(r logrecord.Record) error {
					text := fmt.Appendf(all["topic "+topic], "%s %s ", r.Key, r.Headers)
					all["topic "+topic] = appendExpanded(append(text, r.Value...), r.Value, decoder)
					return nil
				}))
		}
	}
	names := must(p.db.Query(ctx, "SELECT oid::regclass::text FROM pg_class WHERE relkind = 'r' AND oid >= 16384"))
	for _, table := range must(pgx.CollectRows(names, pgx.RowTo[string])) {
		rows := must(p.db.Query(ctx, "SELECT * FROM "+table))
		for _, row := range must(pgx.CollectRows(rows, func(r pgx.CollectableRow) ([]any, error) { return r.Values() })) {
			for _, value := range row {
				raw, _ := value.([]byte)
				all["table "+table] = appendExpanded(fmt.Appendf(all["table "+table], "%s ", value), raw, decoder)
			}
		}
	}
	return all
}

// appendExpanded appends the contents of data if it is compressed, and otherwise those of any compressed field in it.
func appendExpanded(out, data []byte, decoder *zstd.Decoder) []byte {
	if plain, err := decoder.DecodeAll(data, nil); err == nil {
		return append(out, plain...)
	}
	if size, err := s2.DecodedLen(data); err == nil && size < 1<<20 {
		if plain, err := s2.Decode(nil, data); err == nil {
			return append(out, plain...)
		}
	}
	for len(data) > 0 {
		_, kind, size := protowire.ConsumeField(data)
		if size < 0 {
			break
		}
		if kind == protowire.BytesType {
			_, _, tag := protowire.ConsumeTag(data)
			field, _ := protowire.ConsumeBytes(data[tag:])
			out = appendExpanded(out, field, decoder)
		}
		data = data[size:]
	}
	return out
}

// placesOf returns the places in contents that have a value, as it is or in hexadecimal.
func placesOf(contents map[string][]byte, value []byte) (places []string) {
	for _, place := range slices.Sorted(maps.Keys(contents)) {
		if bytes.Contains(contents[place], value) || bytes.Contains(contents[place], hex.AppendEncode(nil, value)) {
			places = append(places, place)
		}
	}
	return places
}

// fingerprintOf returns the fingerprint of a request as the edge computes it.
func fingerprintOf(method, conditions string, in proto.Message) []byte {
	sum := sha256.Sum256(append([]byte(method+"\x00"+conditions+"\x00"), must(proto.Marshal(in))...))
	return sum[:16]
}

func TestLoginRecipe(t *testing.T) {
	old := &pb.Credentials{Name: "old", Password: "an old password"}
	guess := &pb.Credentials{Name: "old", Password: "a wrong guess"}
	ann := &pb.Credentials{Name: "ann", Password: "a new password"}
	oldHash := must(bcrypt.GenerateFromPassword([]byte(old.GetPassword()), bcrypt.MinCost))
	p := startLogin(t, oldHash)

	var tokens []string
	type method func(context.Context, *pb.Credentials, ...grpc.CallOption) (*pb.Session, error)
	call := func(what string, m method, key string, in *pb.Credentials, want codes.Code) string {
		t.Helper()
		session, err := m(client.WithIdempotencyKey(t.Context(), key), in) // if key is empty, the client generates one
		if _, committed := errors.AsType[*client.CommittedError](err); status.Code(err) != want || committed != (want == codes.Unknown) {
			t.Fatalf("%s: %v, want %v", what, err, want)
		}
		if err == nil {
			tokens = append(tokens, session.GetToken())
		}
		return session.GetToken()
	}
	userOf := func(token string) string {
		conn := must(client.New(client.Config{Addrs: []string{p.addr}, Token: func() (string, error) { return token, nil }}))
		defer conn.Close()
		return must(pb.NewLoginServiceClient(conn).WhoAmI(t.Context(), &emptypb.Empty{})).GetUser()
	}

	if _, err := p.WhoAmI(t.Context(), &emptypb.Empty{}); status.Code(err) != codes.Unauthenticated {
		t.Errorf("without a token: %v", err)
	}
	const committed = codes.Unknown // the code of a client.CommittedError
	key := uuid.NewString()
	signedUp := call("sign-up", p.SignUp, key, ann, codes.OK)
	if user := userOf(signedUp); !strings.HasPrefix(user, "app|") || user != userOf(call("login", p.LogIn, "", ann, codes.OK)) {
		t.Errorf("the sign-up is that of %q, and the login another's", user)
	}
	call("a name that is taken", p.SignUp, "", ann, codes.AlreadyExists)
	for _, name := range []string{"Ann", "ann ", "ann\x00"} {
		lookalike := &pb.Credentials{Name: name, Password: ann.GetPassword()}
		call("sign-up with an invalid name", p.SignUp, "", lookalike, codes.InvalidArgument)
		call("login with an invalid name", p.LogIn, "", lookalike, codes.PermissionDenied)
	}
	// The history has the key, so whoever can read it could otherwise get a token.
	call("the key of the sign-up", p.SignUp, key, &pb.Credentials{Name: "ann", Password: guess.GetPassword()}, committed)
	call("an unknown name", p.LogIn, uuid.NewString(), &pb.Credentials{Name: "nobody", Password: old.GetPassword()}, codes.PermissionDenied)

	if user := userOf(call("login with a key", p.LogIn, uuid.NewString(), old, codes.OK)); user != "app|a1" {
		t.Errorf("the user is %q", user)
	}
	key = uuid.NewString()
	call("a wrong password", p.LogIn, key, guess, codes.PermissionDenied)
	// An attempt that repeats a key is not counted, so it must not show whether its password is right.
	call("a repeated key with a wrong password", p.LogIn, key, guess, committed)
	call("a repeated key with the right password", p.LogIn, key, old, committed)
	for range 8 {
		call("another wrong password", p.LogIn, "", guess, codes.PermissionDenied)
	}
	call("the eleventh attempt", p.LogIn, uuid.NewString(), old, codes.ResourceExhausted)

	// The database applies whole cuts, so once the history has this request, it has the earlier ones too.
	last := &pb.Credentials{Name: "the_last_account", Password: ann.GetPassword()}
	key = uuid.NewString()
	call("the last sign-up", p.SignUp, key, last, codes.OK)
	var contents map[string][]byte
	testkit.Eventually(t, "the search finds the last key, and the fingerprint of a sign-up", func() error {
		contents = p.contents()
		for _, stored := range [][]byte{[]byte(key), fingerprintOf(pb.LoginService_SignUp_FullMethodName, "password", nil)} {
			if places := placesOf(contents, stored); len(places) < 2 || !slices.Contains(places, "table rkcy_outcome") {
				return fmt.Errorf("%q is only in %q", stored, places)
			}
		}
		return nil
	})

	secrets := map[string][]byte{}
	for _, in := range []*pb.Credentials{old, guess, ann, last} {
		sum := sha256.Sum256([]byte(in.GetPassword()))
		secrets[in.GetPassword()] = []byte(in.GetPassword())
		secrets["a hash of "+in.GetPassword()] = sum[:8]
		for _, m := range []string{pb.LoginService_SignUp_FullMethodName, pb.LoginService_LogIn_FullMethodName} {
			for _, conditions := range []string{"", "password"} {
				secrets[fmt.Sprintf("the fingerprint of %s %q %v", m, conditions, in)] = fingerprintOf(m, conditions, in)
				// Another field, such as password_confirmation, may repeat the password.
				rest := &pb.Credentials{Name: in.GetName()}
				secrets[fmt.Sprintf("the fingerprint of %s %q %v", m, conditions, rest)] = fingerprintOf(m, conditions, rest)
			}
		}
	}
	for _, token := range tokens {
		secrets["the token "+token] = []byte(token[strings.LastIndex(token, ".")+1:])
	}
	for what, secret := range secrets {
		if places := placesOf(contents, secret); len(places) > 0 {
			t.Errorf("%s is in %q", what, places)
		}
	}
	if !slices.Contains(placesOf(contents, []byte("anonymous:127.0.0.1")), "table rkcy_outcome") {
		t.Error("the transactions of anonymous users do not carry the address by which processors keep their budgets")
	}
	if places := placesOf(contents, oldHash); !slices.Equal(places, []string{"table user_account"}) {
		t.Errorf("after its logins, the hash of a password is in %q", places)
	}
}

// carelessLogin reads the account in a transaction, and hashes nothing.
type carelessLogin struct{ Login }

func (carelessLogin) LogIn(ctx context.Context, runner txn.Runner, in *pb.Credentials) (*pb.Session, error) {
	_, err := txn.Do(ctx, runner, pb.UserAccountRead(in.GetName()))
	return &pb.Session{}, err
}

func startLoginEdge(t *testing.T, h pb.LoginServiceHandler, cfg edge.Config) (pb.LoginServiceClient, *edgetest.Edge, *concerntest.Runner) {
	t.Helper()
	app := loginApplication(h)
	r := concerntest.NewRunner(t, concerntest.Config{Concerns: app.Concerns, Functions: app.Services[0].Functions})
	e := edgetest.Start(t, edgetest.Config{Services: app.Services, Runner: r, RequireCredentials: true, Edge: cfg})
	conn := must(grpc.NewClient(e.Server.GRPCAddr(), grpc.WithTransportCredentials(insecure.NewCredentials())))
	t.Cleanup(func() { _ = conn.Close() })
	return pb.NewLoginServiceClient(conn), e, r
}

func TestLoginThatReadsTheHashInATransactionFails(t *testing.T) {
	var output bytes.Buffer
	logger := slog.New(slog.NewTextHandler(&output, &slog.HandlerOptions{Level: slog.LevelError}))
	login, _, r := startLoginEdge(t, carelessLogin{}, edge.Config{Logger: logger})
	hash := string(must(bcrypt.GenerateFromPassword([]byte("a password"), bcrypt.MinCost)))
	r.Put(&pb.UserAccount{Id: "ann", Name: "ann", PasswordHash: hash})
	ctx := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", uuid.NewString())
	_, err := login.LogIn(ctx, &pb.Credentials{Name: "ann", Password: "a password"})
	logged := output.String()
	if status.Code(err) != codes.Internal || !strings.Contains(logged, "with SQL") || strings.Contains(logged, hash) {
		t.Errorf("%v, and the log has %q; want an internal error, and the remedy in the log", err, logged)
	}
}

// loginRoute serves a route that counts an attempt, and then responds with the password that it would check.
type loginRoute struct {
	*edgetest.Edge
	t *testing.T
}

func startLoginRoute(t *testing.T, cfg edge.Config) loginRoute {
	t.Helper()
	app := loginApplication(Login{})
	app.Services[0].Routes = []service.Route{{Pattern: "POST /login", Anonymous: true, Handler: func(runner txn.Runner) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			quota := &pb.Quota{Id: r.Header.Get("Idempotency-Key")}
			if _, err := txn.Do(r.Context(), runner, pb.LoginServiceCountAttempt(quota)); err != nil {
				edge.WriteError(w, r, err)
				return
			}
			_, _ = io.WriteString(w, r.FormValue("password"))
		})
	}}}
	r := concerntest.NewRunner(t, concerntest.Config{Concerns: app.Concerns, Functions: app.Services[0].Functions})
	return loginRoute{edgetest.Start(t, edgetest.Config{Services: app.Services, Runner: r, RequireCredentials: true, Edge: cfg}), t}
}

func (l loginRoute) post(key, query, contentType, body string) string {
	request := must(http.NewRequestWithContext(l.t.Context(), http.MethodPost, l.URL()+"/login?"+query, strings.NewReader(body)))
	request.Header.Set("Idempotency-Key", key)
	request.Header.Set("Content-Type", contentType)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		l.t.Fatal(err)
	}
	defer response.Body.Close()
	return response.Status + string(must(io.ReadAll(response.Body)))
}

func TestRouteCannotCheckAPasswordWithoutCountingIt(t *testing.T) {
	var output bytes.Buffer
	route := startLoginRoute(t, edge.Config{Logger: slog.New(slog.NewTextHandler(&output, &slog.HandlerOptions{Level: slog.LevelWarn}))})
	// Only a request with the same fingerprint learns of the earlier commit, so the fingerprint lacks the password.
	const same, different = `"outcome":"kept"`, "INVALID_ARGUMENT"
	for _, c := range []struct{ query, body, want string }{
		{"", `{"user": {"newPassword" : "VALUE"}}`, same},
		{"", "name=ann&user%5Bpassword%5D=VALUE", same},
		{"", "Content-Disposition: form-data; name=\"password\"\r\n\r\nVALUE", same},
		{"passphrase=VALUE", "", same},
		{"", `{"title": "my password", "text": "VALUE"}`, different},
	} {
		key := uuid.NewString()
		if got := route.post(key, c.query, "", c.body); !strings.HasPrefix(got, "200") {
			t.Fatalf("%v: %s", c, got)
		}
		got := route.post(key, strings.ReplaceAll(c.query, "VALUE", "OTHER"), "", strings.ReplaceAll(c.body, "VALUE", "OTHER"))
		if !strings.Contains(got, c.want) {
			t.Errorf("%v with another value: %s", c, got)
		}
	}
	if logged := output.String(); strings.Count(logged, "Route.Password") != 1 {
		t.Errorf("the log has %q, want one warning", logged)
	}
}

// One body can hold many guesses, among which the boundary in Content-Type chooses. The edge does not recognize their name.
func TestRouteDoesNotReplayAnAttemptForAnotherContentType(t *testing.T) {
	route := startLoginRoute(t, edge.Config{})
	var body string
	for _, guess := range []string{"first", "second"} {
		body += fmt.Sprintf("--%s\r\nContent-Disposition: form-data; name=password\r\n\r\n%[1]s\r\n--%[1]s--\r\n", guess)
	}
	key := uuid.NewString()
	if got := route.post(key, "", "multipart/form-data; boundary=first", body); got != "200 OKfirst" {
		t.Fatalf("the first guess: %s", got)
	}
	if got := route.post(key, "", "multipart/form-data; boundary=second", body); !strings.Contains(got, "INVALID_ARGUMENT") {
		t.Errorf("the second guess: %s", got)
	}
}

// finalLogin marks its count as final, so that it could run asynchronously, and accepts any password.
type finalLogin struct{ Login }

func (finalLogin) LogIn(ctx context.Context, runner txn.Runner, in *pb.Credentials) (*pb.Session, error) {
	_, err := txn.Do(ctx, runner, pb.LoginServiceCountAttempt(&pb.Quota{Id: in.GetName()}).Final())
	return &pb.Session{}, err
}

func TestPreferCannotCheckAPasswordWithoutCountingIt(t *testing.T) {
	login, e, _ := startLoginEdge(t, finalLogin{}, edge.Config{})
	ctx := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", "1", "prefer", "respond-async, wait=20",
		"authorization", "Bearer "+e.Token(auth.Principal{Name: "mallory"}))
	must(login.LogIn(ctx, &pb.Credentials{Name: "ann", Password: "a guess"}))
	if _, err := login.LogIn(ctx, &pb.Credentials{Name: "ann", Password: "another guess"}); status.Code(err) != codes.FailedPrecondition {
		t.Errorf("the second guess with one key: %v", err)
	}
}

// lenientLogin counts only the wrong passwords, so the right one makes no write.
type lenientLogin struct{ Login }

func (lenientLogin) LogIn(ctx context.Context, runner txn.Runner, in *pb.Credentials) (*pb.Session, error) {
	if in.GetPassword() == "right" {
		return &pb.Session{Token: "a token"}, grpc.SetHeader(ctx, metadata.Pairs("set-cookie", "a token"))
	}
	_, _ = txn.Do(ctx, runner, pb.LoginServiceCountAttempt(&pb.Quota{Id: in.GetName()}).Final())
	return nil, errWrongCredentials
}

func TestUsedKeyDoesNotShowWhetherAPasswordIsRight(t *testing.T) {
	for name, role := range map[string]auth.Role{"end user": 0, "staff": auth.Submitter} {
		login, e, _ := startLoginEdge(t, lenientLogin{}, edge.Config{})
		ctx := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", "1",
			"authorization", "Bearer "+e.Token(auth.Principal{Name: "mallory", Role: role}))
		guess := func(password string) string {
			var header metadata.MD
			_, err := login.LogIn(ctx, &pb.Credentials{Name: "ann", Password: password}, grpc.Header(&header))
			return fmt.Sprint(err, status.Convert(err).Details(), header)
		}
		guess("the first")
		if wrong, right := guess("wrong"), guess("right"); wrong != right || !strings.Contains(right, "has taken effect") {
			t.Errorf("%s: a wrong password gives %s, and the right one %s", name, wrong, right)
		}
	}
}

func TestPasswordsAreChargedToTheAddress(t *testing.T) {
	for name, c := range map[string]struct {
		password string
		signedIn bool
	}{
		"anonymous":         {password: "a password"},
		"an empty password": {},                                       // it takes as long to hash
		"many accounts":     {password: "a password", signedIn: true}, // each sign-up would otherwise buy another budget
	} {
		t.Run(name, func(t *testing.T) {
			// The budget holds 40 ms, which is many requests but less than one password.
			limit := &platformv1.CallerLimit{Caller: new("anonymous:*"), BudgetMs: new(int32(2))}
			login, e, r := startLoginEdge(t, carelessLogin{}, edge.Config{Callers: []*platformv1.CallerLimit{limit}})
			r.Put(&pb.UserAccount{Id: "ann", Name: "ann"})
			for i := range 20 { // the second one is refused, unless the machine pauses for seconds
				ctx := t.Context()
				if c.signedIn {
					token := e.Token(auth.Principal{Name: fmt.Sprint("user", i)})
					ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+token)
				}
				_, err := login.LogIn(ctx, &pb.Credentials{Name: "ann", Password: c.password})
				if _, delayed := outcome.RetryDelay(status.Convert(err)); i > 0 && status.Code(err) == codes.ResourceExhausted && delayed {
					return
				} else if err != nil {
					t.Fatalf("request %d: %v", i, err)
				}
			}
			t.Error("no request was refused")
		})
	}
}
