package cli_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/edge/peers"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/apachekafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/internal/testkit/devtls"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// guardedKafka is an Apache Kafka broker that denies everything that no ACL allows.
type guardedKafka struct {
	servers
	t      *testing.T
	kafka  *apachekafka.Cluster
	ca     *devtls.Authority
	secret map[string]string // password files, by user
}

func newGuardedKafka(t *testing.T) *guardedKafka {
	t.Helper()
	if testing.Short() {
		t.Skip("SKIPPED, NOT TESTED: Apache Kafka, for -short")
	}
	childproc.Need(t, "java")
	childproc.Need(t, "mvn")
	dir := t.TempDir()
	ca, err := devtls.New(dir)
	if err != nil {
		t.Fatal(err)
	}
	files, err := ca.Server("broker")
	if err != nil {
		t.Fatal(err)
	}
	g := &guardedKafka{t: t, ca: ca, secret: map[string]string{}}
	users := map[string]string{}
	for _, user := range append(rollout.ACLRoles(), "nobody", "root") {
		name := "guarded-" + user
		if user == "root" {
			name = user // the broker's superuser
		}
		users[name] = "secret-of-" + user
		g.secret[user] = filepath.Join(dir, user+".password")
		if err := os.WriteFile(g.secret[user], []byte(users[name]+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	g.kafka, err = apachekafka.Start(t.Context(), apachekafka.Config{
		DataDir: filepath.Join(dir, "kafka"), HeapMB: 384,
		Secure: &apachekafka.Secure{Cert: files.Cert, Key: files.Key, CA: ca.CertFile, Users: users},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := g.kafka.Close(); err != nil {
			t.Errorf("stop: %v", err)
		}
	})
	g.servers = servers{
		kafka: g.kafka.SASLBootstrap(), postgres: devpostgres.Test(t).NewDatabase(t), file: filepath.Join(dir, "platform.yaml"),
	}
	text := fmt.Sprintf("name: guarded\nkafka: {bootstrap: \"%s\", security: {ca: \"%s\"}}\n"+
		"concerns: [{name: player, partitions: 2}, {name: character, partitions: 2}]\n"+
		"storage: {targets: [{name: main, dsn: \"%s\"}]}\n", g.servers.kafka, ca.CertFile, g.postgres)
	if err := os.WriteFile(g.file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return g
}

// as makes in-process commands authenticate as the given Kafka user.
func (g *guardedKafka) as(user string) {
	name := "guarded-" + user
	if user == "root" {
		name = user
	}
	g.t.Setenv("RKCY_KAFKA_SECURITY_USERNAME", name)
	g.t.Setenv("RKCY_KAFKA_SECURITY_PASSWORD_FILE", g.secret[user])
}

// node returns a node that runs the given roles as the given Kafka user, and the buffer that
// receives its log.
func (g *guardedKafka) node(user string, roles node.Roles) (*node.Node, *lockedBuffer) {
	g.t.Helper()
	g.as(user)
	cfg, err := platformfile.Load(g.file, platformfile.FromEnvironment(os.Environ())...)
	if err != nil {
		g.t.Fatal(err)
	}
	cfg = clumsyApp().Complete(cfg)
	cfg.Edge.Http, cfg.Edge.Grpc = new("127.0.0.1:0"), new("127.0.0.1:0")
	cfg.Edge.AdminApi = new(true)
	log := &lockedBuffer{}
	n, err := node.New(node.Config{
		Application: clumsyApp(), Platform: cfg, Roles: roles, Portal: node.PortalConfig{HTTP: "127.0.0.1:0"},
		Cluster:      peers.Config{Off: true},
		StartTimeout: patience, // every connection repeats the TLS and SCRAM handshakes
		Logger:       slog.New(slog.NewTextHandler(io.MultiWriter(log, g.t.Output()), nil)).With("role", user),
	})
	if err != nil {
		g.t.Fatal(err)
	}
	return n, log
}

// try runs the given roles as the given Kafka user until the test ends. It returns once the node is
// ready or has failed to start.
func (g *guardedKafka) try(user string, roles node.Roles) (*node.Node, error) {
	g.t.Helper()
	n, _ := g.node(user, roles)
	ctx, cancel := context.WithTimeout(context.Background(), 3*patience)
	done := make(chan error, 1)
	go func() { done <- n.Run(ctx) }()
	select {
	case <-n.Ready():
		g.t.Cleanup(func() {
			cancel()
			if err := <-done; err != nil {
				g.t.Errorf("run as %s: %v", user, err)
			}
		})
		return n, nil
	case err := <-done:
		cancel()
		return nil, err
	case <-time.After(patience):
		cancel()
		return nil, fmt.Errorf("not ready: %w", <-done)
	}
}

// refused runs roles as a user who lacks the necessary ACLs, and expects the denial to be reported.
func (g *guardedKafka) refused(user string, roles node.Roles) {
	g.t.Helper()
	n, log := g.node(user, roles)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- n.Run(ctx) }()
	defer cancel()
	var ended error
	testkit.Eventually(g.t, user+" is told", func() error {
		select {
		case <-n.Ready():
			if roles.Processor { // a processor becomes ready despite the denials, because its workers keep retrying
				break
			}
			return errors.New("it is ready")
		case ended = <-done:
			done <- ended
		default:
		}
		if text := log.String() + fmt.Sprint(ended); !strings.Contains(text, "platform acls") {
			return errors.New(text)
		}
		return nil
	})
	cancel()
	<-done
}

// denied returns the denials that the broker has logged after the given byte offset, and the log's
// current size.
func (g *guardedKafka) denied(since int) (lines []string, now int) {
	g.t.Helper()
	raw, err := os.ReadFile(filepath.Join(g.kafka.DataDir(), "broker-0", "server.log"))
	if err != nil {
		g.t.Fatal(err)
	}
	for line := range strings.Lines(string(raw[since:])) {
		// Kafka also logs a denial when Admin.Machines only asks whether it may describe the cluster.
		isProbe := strings.Contains(line, "Cluster:LITERAL:kafka-cluster for request = Metadata")
		if strings.Contains(line, "is Denied") && !isProbe {
			lines = append(lines, strings.TrimSpace(line))
		}
	}
	return lines, len(raw)
}

// removeProcessor removes the only processor from its group, as a standby would, and waits until it has joined again.
func (s servers) removeProcessor(t *testing.T) {
	t.Helper()
	cfg, err := platformfile.Load(s.file, platformfile.FromEnvironment(os.Environ())...)
	if err != nil {
		t.Fatal(err)
	}
	log, group := node.Stream(cfg, "standby", nil), cfg.Names().ProcessGroup()
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	memberOtherThan := func(id string) (found string) {
		testkit.Eventually(t, "a processor joins the group", func() error {
			groups, err := admin.DescribeGroups(t.Context(), []string{group})
			if g := groups[group]; g.Stable() && g.Members[0].ID != id {
				found = g.Members[0].ID
				return nil
			}
			return fmt.Errorf("%v: %w", groups, err)
		})
		return found
	}
	id := memberOtherThan("")
	if err := kafka.RemoveMember(t.Context(), log, group, id); err != nil {
		t.Fatal(err)
	}
	memberOtherThan(id)
}

// With the ACLs from "platform acls", every role works without a single denial. Without them, the
// error names the remedy.
func TestACLs(t *testing.T) {
	g := newGuardedKafka(t)
	// Without ACLs, every operation is denied with a hint.
	g.as("admin")
	g.want(t, 3, []string{"not authorized", "platform acls"}, "platform", "update")
	g.want(t, 3, []string{"platform update", "platform acls"}, "status")
	g.as("nobody")
	g.want(t, 3, []string{"not authorized", "platform acls"}, "platform", "acls", "--apply") // creating ACLs is denied as well
	t.Setenv("RKCY_KAFKA_SECURITY_PASSWORD_FILE", g.secret["root"])
	g.want(t, 3, []string{"authentication or TLS verification failed", "kafka.security"}, "status") // a wrong password
	g.as("root")
	g.want(t, 0, []string{"ACLs are set"}, "platform", "acls", "--apply")
	g.want(t, 0, []string{"ACLs are set"}, "platform", "acls", "--apply") // applying the ACLs is idempotent
	awaitACLs(t, g)

	_, log := g.denied(0)
	began := log
	t.Cleanup(func() {
		if refused, _ := g.denied(began); t.Failed() {
			t.Logf("refused:\n%s", strings.Join(refused, "\n"))
		}
	})
	g.as("admin")
	g.want(t, 0, nil, "platform", "update")
	g.want(t, 0, nil, "db", "migrate")
	beginsAt := g.lengthenPlatform(1100)
	nodes := map[string]*node.Node{}
	// Start the admin first. Otherwise another role would attempt maintenance and be denied.
	for _, r := range []struct {
		user  string
		roles node.Roles
	}{
		{"admin", node.Roles{Admin: true}}, {"process", node.Roles{Processor: true}},
		{"storage", node.Roles{Storage: true}}, {"portal", node.Roles{Portal: true}},
	} {
		var err error
		nodes[r.user], err = g.try(r.user, r.roles)
		if err != nil {
			t.Fatalf("%s: %v", r.user, err)
		}
	}
	n, err := g.try("edge", node.Roles{Edge: true})
	if err != nil {
		t.Fatalf("edge: %v", err)
	}
	conn := connect(t, n)
	c := anna(t, conn)
	if _, err := audit.Call(t.Context(), c.CreateCharacter, &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{
		Id: "c1", PlayerId: "p1", Fullname: "Brock", Currency: &rpgv1.Currency{Gold: 100},
	}}); err != nil {
		t.Fatal(err)
	}
	// The handler panics. The request is asynchronous, so its dead letter can be redriven.
	async := metadata.AppendToOutgoingContext(t.Context(), "prefer", "respond-async, wait=60")
	if _, err := c.FundCharacter(async, &rpgv1.FundCharacterRequest{Id: "c1", Currency: &rpgv1.Currency{Gold: 13}}); err == nil {
		t.Error("the handler did not panic")
	}
	operator := adminv1.NewPlatformServiceClient(conn)
	testkit.Eventually(t, "the database has everything", func() error {
		s, err := operator.ShowInstance(t.Context(), &adminv1.ShowInstanceRequest{Concern: "character", Key: "c1"})
		if err != nil {
			return fmt.Errorf("instance: %w", err)
		}
		status, err := operator.GetStatus(t.Context(), &adminv1.GetStatusRequest{})
		if err != nil {
			return fmt.Errorf("status: %w", err)
		}
		if s.GetVersion() == 0 || len(health.Failures(status.GetProblems())) > 0 {
			return fmt.Errorf("%v %v", s, health.Failures(status.GetProblems()))
		}
		return nil
	})
	if _, err := operator.Pause(t.Context(), &adminv1.PauseRequest{Reason: "why not", Scope: &adminv1.Scope{Target: "main"}}); err != nil {
		t.Error(err)
	}
	if _, err := operator.Resume(t.Context(), &adminv1.PauseRequest{Reason: "enough", Scope: &adminv1.Scope{Target: "main"}}); err != nil {
		t.Error(err)
	}
	// Dead letters can be redriven and discarded through an edge and the portal.
	redriven, err := operator.Redrive(t.Context(), &adminv1.RedriveRequest{Concern: "character", Reason: "fixed, maybe", Wait: true})
	if err != nil || len(redriven.GetItems()) != 1 || redriven.GetItems()[0].GetOutcome() != admin.OutcomeRedriven {
		t.Errorf("redrive: %v, %v", redriven, err)
	}
	pages, err := grpc.NewClient(nodes["portal"].PortalGRPCAddr(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = pages.Close() }()
	discarded, err := adminv1.NewPlatformServiceClient(pages).Discard(t.Context(),
		&adminv1.RedriveRequest{Concern: "character", Reason: "not fixed"})
	if err != nil || len(discarded.GetItems()) != 1 || discarded.GetItems()[0].GetOutcome() != admin.OutcomeDiscarded {
		t.Errorf("discard: %v, %v", discarded, err)
	}
	// Only the admin compacts the platform topic.
	testkit.Eventually(t, "the platform topic is shortened", func() error {
		at, err := beginsAt()
		if err == nil && at < 1000 {
			err = fmt.Errorf("it begins at %d", at)
		}
		return err
	})
	g.as("admin")
	g.shows(t, "", "status")
	g.want(t, 0, nil, "dead-letters", "list")
	g.want(t, 0, nil, "platform", "show", "--audit")
	g.as("process")
	g.removeProcessor(t)
	refused, log := g.denied(log)
	for _, line := range refused {
		t.Errorf("refused: %s", line)
	}

	// No role can do another's work, and the log explains the denial.
	for _, c := range []struct {
		user  string
		roles node.Roles
	}{{"edge", node.Roles{Processor: true}}, {"process", node.Roles{Edge: true}}, {"nobody", node.Roles{Storage: true}}} {
		g.refused(c.user, c.roles)
	}
	if refused, _ = g.denied(log); len(refused) == 0 {
		t.Error("the broker logged no denials, so its log proves nothing")
	}
	g.as("admin")

	// A client certificate also identifies a principal.
	g.mutualTLS()
}

// awaitACLs waits until the broker enforces the new ACLs.
func awaitACLs(t *testing.T, g *guardedKafka) {
	t.Helper()
	g.as("admin")
	testkit.Eventually(t, "ACLs hold", func() error {
		if r := g.game(t.Context(), "platform", "update", "--dry-run", "-f", g.file); r.code != 0 {
			return fmt.Errorf("%d: %s%s", r.code, r.out, r.err)
		}
		return nil
	})
}

// lengthenPlatform appends n operations to the platform topic. It returns a function that reports
// the topic's start offset.
func (g *guardedKafka) lengthenPlatform(n int) (beginsAt func() (int64, error)) {
	g.t.Helper()
	cfg, err := platformfile.Load(g.file)
	if err != nil {
		g.t.Fatal(err)
	}
	topic, root := cfg.Names().PlatformTopic(), kafka.Config{Bootstrap: g.kafka.Bootstrap()}
	p, err := kafka.NewProducer(root)
	if err != nil {
		g.t.Fatal(err)
	}
	defer p.Close()
	sends, ctx := errgroup.WithContext(g.t.Context())
	sends.SetLimit(100)
	for i := range n {
		op := &rkcyv1.Operation{Id: fmt.Sprint(i), TimeMs: time.Now().UnixMilli(), Action: "cancel", Reason: "to have many"}
		value, err := proto.Marshal(&rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Operation{Operation: op}})
		if err != nil {
			g.t.Fatal(err)
		}
		sends.Go(func() error { return p.Send(ctx, topic, 0, []byte("operation"), value) })
	}
	if err := sends.Wait(); err != nil {
		g.t.Fatal(err)
	}
	admin, err := kafka.NewAdmin(root)
	if err != nil {
		g.t.Fatal(err)
	}
	g.t.Cleanup(admin.Close)
	return func() (int64, error) {
		tp := logrecord.TopicPartition{Topic: topic}
		low, err := admin.LowWatermarks(g.t.Context(), []logrecord.TopicPartition{tp})
		return low[tp], err
	}
}

func (g *guardedKafka) mutualTLS() {
	g.t.Helper()
	files, err := g.ca.Client("robot")
	if err != nil {
		g.t.Fatal(err)
	}
	topic := "robots"
	root := kafka.Config{Bootstrap: g.kafka.Bootstrap()}
	admin, err := kafka.NewAdmin(root)
	if err != nil {
		g.t.Fatal(err)
	}
	defer admin.Close()
	ctx, cancel := context.WithTimeout(g.t.Context(), patience)
	defer cancel()
	if _, err := admin.EnsureTopics(ctx, []kafka.TopicSpec{{Name: topic, Partitions: 1, Replication: 1}}); err != nil {
		g.t.Fatal(err)
	}
	if err := admin.CreateACLs(ctx, []kafka.ACL{
		{Principal: "User:CN=robot", Resource: "topic", Name: topic, Operation: "Write"},
	}); err != nil {
		g.t.Fatal(err)
	}
	p, err := kafka.NewProducer(kafka.Config{
		Bootstrap: g.kafka.TLSBootstrap(), Security: kafka.Security{CAFile: g.ca.CertFile, CertFile: files.Cert, KeyFile: files.Key},
	})
	if err != nil {
		g.t.Fatal(err)
	}
	defer p.Close()
	testkit.Eventually(g.t, "the certificate is accepted", func() error { return p.Send(ctx, topic, 0, []byte("k"), []byte("v")) })
	without, err := kafka.NewAdmin(kafka.Config{Bootstrap: g.kafka.TLSBootstrap(), Security: kafka.Security{CAFile: g.ca.CertFile}})
	if err != nil {
		g.t.Fatal(err)
	}
	defer without.Close()
	short, end := context.WithTimeout(ctx, 5*time.Second)
	defer end()
	if n, err := without.Brokers(short); err == nil {
		g.t.Errorf("without a certificate: %d brokers", n)
	}
}

func TestACLsCommand(t *testing.T) {
	s := servers{kafka: "127.0.0.1:1", postgres: "postgres://u:p@127.0.0.1:1/x", file: filepath.Join(t.TempDir(), "platform.yaml")}
	if err := os.WriteFile(s.file, []byte("name: x\nkafka: {bootstrap: \"127.0.0.1:1\"}\n"+
		"concerns: [{name: player}, {name: character}]\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	text := s.want(t, 0, []string{"kafka-acls --bootstrap-server 127.0.0.1:1", "'User:x-process'", "'User:x-edge'", "prefixed"},
		"platform", "acls").out
	if strings.Contains(text, "--operation All") {
		t.Error("an ACL allows all operations")
	}
	if n := strings.Count(text, "\n"); n > 35 {
		t.Errorf("%d commands, want at most 35, however many Concerns there are", n)
	}
	var acls []kafka.ACL
	if err := json.Unmarshal([]byte(s.want(t, 0, nil, "platform", "acls", "--role", "storage",
		"--principal", "storage=User:CN=store", "--json").out), &acls); err != nil {
		t.Fatal(err)
	}
	for _, a := range acls {
		// The storage role announces itself, submits the batches of jobs, and sends the notices of flow control.
		mayWrite := strings.HasSuffix(a.Name, ".platform.platform.") || strings.HasSuffix(a.Name, ".process.") ||
			strings.HasSuffix(a.Name, ".platform.response.")
		if a.Principal != "User:CN=store" || a.Resource == "topic" && a.Operation == "Write" && !mayWrite {
			t.Errorf("%+v", a)
		}
	}
	if len(acls) == 0 {
		t.Error("the storage role has no ACLs")
	}
	for want, args := range map[string][]string{
		`did you mean "storage"`: {"--role", "storag"},
		"is not a role":          {"--principal", "boss=User:x"},
		"User:NAME":              {"--principal", "edge=x"},
	} {
		s.want(t, 2, []string{want}, append([]string{"platform", "acls"}, args...)...)
	}
	for want, security := range map[string]string{
		"must be an https URL":   "{ca: system, mechanism: OAUTHBEARER, username: a, token_url: 'http://id.example'}",
		"need the mechanism":     "{ca: system, username: a, token_url: 'https://id.example'}",
		"SASL requires TLS":      "{mechanism: OAUTHBEARER}",
		"in the clear":           "{username: a}",
		"must be set together":   "{ca: x, cert: y}",
		"unknown SASL mechanism": "{ca: x, username: a, mechanism: MD5}",
		"without a user name":    "{ca: x, mechanism: PLAIN}",
	} {
		text := "name: x\nkafka: {bootstrap: \"127.0.0.1:1\", security: " + security + "}\nconcerns: [{name: player}, {name: character}]\n"
		if err := os.WriteFile(s.file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		s.want(t, 2, []string{want}, "platform", "acls")
	}
}
