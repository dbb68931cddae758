package cli_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// blockedCharacters maps the id of a character to a channel that its Fund handler waits for.
var blockedCharacters sync.Map

// healthyPlatform starts a platform with one node and the player p1, and waits until the status
// command reports no problems.
func healthyPlatform(t *testing.T, settings ...string) (servers, rpgv1.RpgServiceClient, topology.Names) {
	t.Helper()
	s := newServers(t).with(t, settings...)
	s.want(t, 0, nil, "platform", "update")
	s.want(t, 0, nil, "db", "migrate")
	n, _ := s.node(t, node.AllRoles())
	c := anna(t, connect(t, n))
	s.awaitStatus(t, 0)
	cfg, err := platformfile.Load(s.file)
	if err != nil {
		t.Fatal(err)
	}
	return s, c, cfg.Names()
}

// awaitStatus waits until the status command exits with the given code and prints all the given
// words.
func (s servers) awaitStatus(t *testing.T, code int, words ...string) {
	t.Helper()
	testkit.Eventually(t, fmt.Sprintf("status exits with %d and prints %q", code, words), func() error {
		r := s.game(t.Context(), "status", "-f", s.file)
		ok := r.code == code
		for _, w := range words {
			ok = ok && strings.Contains(r.out, w)
		}
		if !ok {
			return fmt.Errorf("exit code %d:\n%s%s", r.code, r.out, r.err)
		}
		return nil
	})
}

func TestStatusReportsBlockedHandler(t *testing.T) {
	t.Parallel()
	s, c, _ := healthyPlatform(t)
	id, blocked := "blocked-"+txn.NewID().String(), make(chan struct{})
	if _, err := c.CreateCharacter(t.Context(),
		&rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{Id: id, PlayerId: "p1", Fullname: "Brock"}}); err != nil {
		t.Fatal(err)
	}
	release := sync.OnceFunc(func() { close(blocked) })
	defer release()
	blockedCharacters.Store(id, blocked)
	txnID := s.submit(t, time.Hour, rpgv1.CharacterFund(id, &rpgv1.Funds{Currency: &rpgv1.Currency{Gold: 1}}).Step)
	s.awaitStatus(t, 1, "character[0 1]: ", "handler_blocked", "handler Fund of character", txnID, "fix the handler")
	release()
	s.awaitStatus(t, 0)
}

func TestStatusReportsFailingRestoreAndStorageGap(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for two grace periods")
	}
	t.Parallel()
	s, _, names := healthyPlatform(t)
	s.want(t, 0, nil, "platform", "pause", "player", "1", "--reason", "force a restore")
	producer, err := kafka.NewProducer(kafka.Config{Bootstrap: s.kafka})
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	if _, err := producer.Deliver(t.Context(), []logrecord.Record{
		{Topic: names.StateTopic("player"), Partition: 1, Key: []byte("h"), Value: []byte{0xff}, Sequence: 1 << 60},
		{Topic: names.StorageTopic("character"), Partition: 0, Key: []byte("c"), Value: []byte{}, Sequence: 7},
	}).Wait(t.Context()); err != nil {
		t.Fatal(err)
	}
	// The storage worker waits only for reported changes, so report them in the name of the owner.
	reader, err := kafka.NewReader(kafka.Config{Bootstrap: s.kafka})
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	var owner *rkcyv1.PartitionReport
	_, err = reader.ReadTo(t.Context(), logrecord.TopicPartition{Topic: names.CutTopic()}, 0, func(r logrecord.Record) error {
		report := &rkcyv1.CutReport{}
		err := proto.Unmarshal(r.Value, report)
		for _, p := range report.GetPartitions() {
			if p.GetConcern() == "character" && p.GetPartition() == 0 {
				owner = p
			}
		}
		return err
	})
	if err != nil || owner == nil {
		t.Fatalf("the last report of character[0] is %v, %v", owner, err)
	}
	owner.Changes = 7
	if _, err := processor.WriteReport(t.Context(), producer, names.CutTopic(),
		&rkcyv1.CutReport{Partitions: []*rkcyv1.PartitionReport{owner}}); err != nil {
		t.Fatal(err)
	}
	s.awaitStatus(t, 1, "storage target main of character: ", "reader_stopped", "change number 1,", "runbook partition-stalled")
	s.want(t, 0, nil, "platform", "resume", "player", "1", "--reason", "force a restore")
	s.awaitStatus(t, 1, "player[1]: ", names.StateTopic("player"))
}
