package cli_test

import (
	"bytes"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/cli"
	"github.com/rocketcycle/rocketcycle/internal/cli/program"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
)

// Only a stopped development platform can be replaced, and only with confirmation. None of its data
// remains.
func TestReplace(t *testing.T) {
	t.Parallel()
	s := newServers(t)
	s.want(t, 3, []string{"has no configuration"}, "platform", "replace", "--yes")
	s.want(t, 0, nil, "platform", "update")
	s.want(t, 0, nil, "db", "migrate")
	s.want(t, 3, []string{"does not have development: true"}, "platform", "replace", "--yes")
	s = s.rewrite(t, "kafka:", "development: true\nkafka:")
	// The file has development: true, but the published version does not.
	s.want(t, 3, []string{"does not have development: true"}, "platform", "replace", "--yes")
	s.want(t, 0, []string{"development: true instead of false"}, "platform", "update")
	n, stop := s.node(t, node.AllRoles())
	client := player(t, n)
	if _, err := client.CreatePlayer(t.Context(),
		&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "p1", Username: "anna"}}); err != nil {
		t.Fatal(err)
	}
	s.want(t, 3, []string{"still running: game@", "stop them first"}, "platform", "replace", "--yes")
	stop()

	ask := func(answer string) result {
		var out bytes.Buffer
		root := cli.New(clumsyApp())
		root.SetArgs([]string{"platform", "replace", "-f", s.file})
		root.SetIn(strings.NewReader(answer))
		root.SetOut(&out)
		err := root.ExecuteContext(t.Context())
		r := result{code: program.ExitCode(err), out: out.String()}
		if err != nil {
			r.err = err.Error()
		}
		return r
	}
	if r := ask("yes\n"); r.code != 2 || !strings.Contains(r.err, "nothing was done") {
		t.Errorf("a wrong confirmation: %+v", r)
	}
	s.want(t, 0, []string{"version 2"}, "platform", "show")
	r := ask("")
	if r.code != 2 {
		t.Errorf("no answer: %+v", r)
	}
	name, _, _ := strings.Cut(strings.TrimPrefix(r.out, "platform "), " in ")
	s.want(t, 2, []string{"confirm with --yes"}, "platform", "replace", "--json")
	if r := ask(name + "\n"); r.code != 0 || !strings.Contains(r.out, "done: version 1") {
		t.Fatalf("replace: %+v", r)
	}
	s.want(t, 0, []string{"version 1"}, "platform", "show")
	n, stop = s.node(t, node.AllRoles())
	client = player(t, n)
	// The old row and its unique name are gone, and new data is stored.
	if _, err := client.CreatePlayer(t.Context(),
		&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "p1", Username: "anna"}}); err != nil {
		t.Errorf("create again: %v", err)
	}
	s.shows(t, "anna", "instance", "show", "player", "p1")
	s.want(t, 0, []string{"version 1", "anna"}, "instance", "show", "player", "p1")
	stop()
	replaced := decodeJSON[struct {
		Platform                string
		Version, Replaced       uint64
		Topics, Groups, Targets []string
	}](t, s.want(t, 0, nil, "platform", "replace", "--yes", "--json").out)
	if replaced.Platform != name || replaced.Version != 1 || replaced.Replaced != 1 || len(replaced.Topics) < 10 ||
		len(replaced.Groups) == 0 || len(replaced.Targets) != 1 {
		t.Errorf("as JSON: %+v", replaced)
	}
	s.want(t, 3, []string{"does not exist"}, "instance", "show", "player", "p1")
}

func TestReplaceChecksMessageLimitFirst(t *testing.T) {
	t.Parallel()
	cluster := kafkatest.Cluster(t, kfake.NumBrokers(1))
	cluster.ControlKey(kmsg.CreateTopics.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
		for _, topic := range r.(*kmsg.CreateTopicsRequest).Topics {
			for i, c := range topic.Configs {
				if c.Name == kafka.SettingMessageBytes {
					topic.Configs[i].Value = new("1048576")
				}
			}
		}
		return nil, nil, false
	})
	s := newServers(t)
	s = s.rewrite(t, s.kafka, cluster.ListenAddrs()[0]).rewrite(t, "kafka: {", "development: true\nkafka: {max_message_bytes: 1MiB, ")
	s.want(t, 0, nil, "platform", "update")
	s.want(t, 0, nil, "db", "migrate")
	s = s.rewrite(t, "1MiB", "2MiB")
	s.want(t, 3, []string{"lower message limit"}, "platform", "replace", "--yes")
	s.want(t, 0, []string{"version 1"}, "platform", "show")
}

// player returns a client of a node's edge.
func player(t *testing.T, n *node.Node) rpgv1.RpgServiceClient {
	t.Helper()
	conn, err := grpc.NewClient(n.GRPCAddr(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return rpgv1.NewRpgServiceClient(conn)
}
