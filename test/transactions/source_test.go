package transactions

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// wages is a platform file with sources that pay a character for each record.
const wages = `
name: game
concerns: [{name: player}, {name: character}]
sources:
  - {name: wages, topic: bank.wages, method: rpg.v1.RpgService/FundCharacter, from: earliest}
  - {name: binary, topic: bank.binary, method: rpg.v1.RpgService/FundCharacter, format: protobuf, from: earliest}
`

// Each record takes effect once. Records that cannot be processed are dead-lettered with the
// reason, and can be redriven.
func TestSource(t *testing.T) {
	t.Parallel()
	w := &rpgtest.SagaPlatform{T: t}
	app := w.Application(nil)
	app.PlatformFile = []byte(wages)
	p := platformtest.Start(t, platformtest.Config{Application: platform.Application(app), Clock: platformtest.NewClock(time.Time{})})
	game, o := rpgv1.NewRpgServiceClient(p.Conn()), operator{t, adminv1.NewPlatformServiceClient(p.Conn())}
	w.CreateCharacters(&rpgtest.Node{RpgServiceClient: game})
	pay := func(id string, gold int) {
		p.Send("bank.wages", id, fmt.Appendf(nil, `{"id": %q, "currency": {"gold": %d}}`, id, gold))
	}
	// While the Concern is paused, send more records than an edge processes at once.
	characters := &adminv1.PauseRequest{Scope: &adminv1.Scope{Concern: "character"}, Reason: "test"}
	if _, err := o.Pause(t.Context(), characters); err != nil {
		t.Fatal(err)
	}
	for i := range 400 { // use several keys, because records with the same key are processed serially
		p.Send("bank.wages", fmt.Sprint("a", i%10), []byte(`{"id": "c1", "currency": {"gold": 1}}`))
		p.Send("bank.wages", fmt.Sprint("b", i%10), []byte(`{"id": "c2", "currency": {"gold": 2}}`))
	}
	if _, err := o.Resume(t.Context(), characters); err != nil {
		t.Fatal(err)
	}
	p.Idle()
	w.WantGold(&rpgtest.Node{RpgServiceClient: game}, 500, 900)

	// Send records with schema registry framing: JSON, and protobuf with and without a message
	// index.
	binary, err := proto.Marshal(rpgtest.Fund(1))
	if err != nil {
		t.Fatal(err)
	}
	p.Send("bank.wages", "c1", []byte("\x00\x00\x00\x00\x07{\"id\": \"c1\", \"currency\": {\"gold\": 1}}"))
	p.Send("bank.binary", "", binary)
	p.Send("bank.binary", "", append([]byte{0, 0, 0, 0, 7, 0}, binary...))
	p.Send("bank.binary", "", append([]byte{0, 0, 0, 0, 7, 2, 2}, binary...))
	p.Idle()
	w.WantGold(&rpgtest.Node{RpgServiceClient: game}, 504, 900)

	p.Send("bank.wages", "c1", []byte(`{"id": "c1", "gold": 1}`))
	p.Send("bank.wages", "c2", nil)
	p.Send("bank.binary", "", []byte{0, 0})
	pay("c3", 5)
	pay("c2", 1)
	p.Idle()
	w.WantGold(&rpgtest.Node{RpgServiceClient: game}, 504, 901)
	list, err := o.ListDeadLetters(t.Context(), &adminv1.ListDeadLettersRequest{})
	if err != nil {
		t.Fatal(err)
	}
	var missing *adminv1.DeadLetter
	reasons := ""
	for _, e := range list.GetDeadLetters() {
		reasons += fmt.Sprintf("%s %s %s: %s\n", e.GetSourceTopic(), e.GetKey(), e.GetDisposition(), e.GetReason())
		if e.GetKey() == "c3" {
			missing = e
		}
	}
	for _, want := range []string{
		`bank.wages c1 aborted: unknown field "gold"`, "bank.wages c2 aborted: the record has no value",
		"bank.binary  aborted: the schema registry header of the record is truncated",
		"bank.wages c3 aborted: character \"c3\" does not exist",
	} {
		if !strings.Contains(reasons, want) {
			t.Errorf("no record with %q\n%s", want, reasons)
		}
	}
	if len(list.GetDeadLetters()) != 4 || missing == nil {
		t.Fatal(reasons)
	}

	// Create the missing character, and redrive its payment.
	if _, err := game.CreateCharacter(t.Context(),
		&rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{Id: "c3", PlayerId: "p", Fullname: "c3"}}); err != nil {
		t.Fatal(err)
	}
	again := &adminv1.RedriveRequest{Concern: missing.GetConcern(), Offsets: []int64{missing.GetOffset()}, Reason: "it exists now"}
	out, err := o.Redrive(t.Context(), again)
	if err != nil || out.GetItems()[0].GetOutcome() != "redriven" {
		t.Fatalf("%v, %v", out, err)
	}
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(50 * time.Millisecond) {
		c, err := game.ReadCharacter(t.Context(), &rpgv1.ReadCharacterRequest{Id: "c3"})
		if err != nil {
			t.Fatal(err)
		}
		if gold := c.GetCurrency().GetGold(); gold == 5 {
			break
		} else if gold != 0 || time.Now().After(deadline) {
			t.Fatalf("c3 has %d gold", gold)
		}
	}
	if out, err = o.Redrive(t.Context(), again); err != nil || out.GetItems()[0].GetOutcome() != "rejected" {
		t.Errorf("a second time: %v, %v", out, err)
	}
}

// A record that was being processed when its edge stopped takes effect exactly once. If processing
// resumes only a day later, the record's outcome can no longer be determined, so it is
// dead-lettered instead.
func TestSourceIsTakenOver(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	admin, err := kafka.NewAdmin(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(admin.Close)
	game, topic := w.Start(node.AllRoles()), ""
	w.CreateCharacters(game)
	producer, err := kafka.NewProducer(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { producer.Close() })
	pay := func() {
		t.Helper()
		if err := producer.Send(t.Context(), topic, 0, []byte("c1"), []byte(`{"id": "c1", "currency": {"gold": 1}}`)); err != nil {
			t.Fatal(err)
		}
	}
	topic = w.AddSource(admin, func(t string) { topic = t; pay() }) // this record predates the source, and is skipped
	conn, err := grpc.NewClient(game.GRPC, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	o := operator{t, adminv1.NewPlatformServiceClient(conn)}
	group := w.Config.Names().SourceGroup("wages")
	// await waits until the source's position satisfies done.
	await := func(what string, done func(kafka.Position) bool) {
		t.Helper()
		tp := logrecord.TopicPartition{Topic: topic}
		for deadline := time.Now().Add(2 * time.Minute); ; time.Sleep(50 * time.Millisecond) {
			at, err := admin.GroupPositions(t.Context(), group, []logrecord.TopicPartition{tp})
			if err == nil && done(at[tp]) {
				return
			}
			if time.Now().After(deadline) {
				t.Fatalf("%s: the source is at %v, %v", what, at, err)
			}
		}
	}
	used := func(offset int64) func(kafka.Position) bool {
		return func(p kafka.Position) bool { return p.Offset == offset && isIdle(p) }
	}
	inUse := func(offset int64) func(kafka.Position) bool {
		return func(p kafka.Position) bool { return p.Offset == offset && p.Metadata != "" && !isIdle(p) }
	}
	await("begin", used(1))
	pay()
	await("first", used(2))
	w.WantGold(game, 101, 100)

	characters := &adminv1.PauseRequest{Scope: &adminv1.Scope{Concern: "character"}, Reason: "test"}
	source := &adminv1.PauseRequest{Scope: &adminv1.Scope{Source: "wages"}, Reason: "test"}
	must := func(_ *adminv1.PauseResponse, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(o.Pause(t.Context(), characters))
	pay()
	await("in use", inUse(2))
	gone := func(kafka.Position) bool {
		groups, err := admin.DescribeGroups(t.Context(), []string{group})
		return err == nil && len(groups[group].Members) == 0
	}
	must(o.Pause(t.Context(), source)) // the source leaves its group, as if the edge had stopped
	await("gone", gone)
	must(o.Resume(t.Context(), characters))
	w.Ahead.Add(int64(time.Hour))
	must(o.Resume(t.Context(), source))
	await("taken over", used(3))
	w.WantGold(game, 102, 100)

	must(o.Pause(t.Context(), characters))
	pay()
	await("in use again", inUse(3))
	must(o.Pause(t.Context(), source))
	await("gone again", gone)
	w.Ahead.Add(int64(23 * time.Hour))
	must(o.Resume(t.Context(), characters))
	must(o.Resume(t.Context(), source))
	await("given up", used(4))
	errs, err := o.ListDeadLetters(t.Context(), &adminv1.ListDeadLettersRequest{})
	if err != nil || len(errs.GetDeadLetters()) != 1 || errs.GetDeadLetters()[0].GetDisposition() != "uncertain" ||
		!strings.Contains(errs.GetDeadLetters()[0].GetReason(), "its outcome is unknown") {
		t.Errorf("%v, %v", errs, err)
	}
	out, err := o.Redrive(t.Context(), &adminv1.RedriveRequest{All: true, Reason: "test"})
	if err != nil || len(out.GetItems()) != 1 || out.GetItems()[0].GetOutcome() != "rejected" {
		t.Errorf("redrive: %v, %v", out, err)
	}
	s, err := o.GetStatus(t.Context(), &adminv1.GetStatusRequest{})
	if err != nil || len(s.GetSources()) != 1 || s.GetSources()[0].GetLag() != 0 {
		t.Errorf("status: %v, %v", s.GetSources(), err)
	}
}

// isIdle reports whether a source had no record in progress when it committed a position.
func isIdle(at kafka.Position) bool { return strings.HasPrefix(at.Metadata, "idle") }

// sourcePlatform is a platform with the source wages, whose topic has one partition.
type sourcePlatform struct {
	*rpgtest.SagaPlatform
	operator operator
	admin    *kafka.Admin
	producer *kafka.Producer
	game     *rpgtest.Node
	tp       logrecord.TopicPartition
	group    string
}

// newSourcePlatform returns once the source has started.
func newSourcePlatform(t *testing.T) *sourcePlatform {
	t.Helper()
	return newFilledSourcePlatform(t, func(*sourcePlatform) {})
}

// newFilledSourcePlatform is like newSourcePlatform, but calls fill once the topic exists, before the source starts.
func newFilledSourcePlatform(t *testing.T, fill func(*sourcePlatform)) *sourcePlatform {
	t.Helper()
	w := &sourcePlatform{SagaPlatform: rpgtest.NewSagaPlatform(t)}
	var err error
	w.admin, err = kafka.NewAdmin(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(w.admin.Close)
	w.producer, err = kafka.NewProducer(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(w.producer.Close)
	w.Start(node.Roles{Processor: true, Storage: true})
	w.game = w.Start(node.Roles{Edge: true}) // the edge must report stalls even though its process has no other role
	w.CreateCharacters(w.game)
	conn, err := grpc.NewClient(w.game.GRPC, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	w.operator = operator{t, adminv1.NewPlatformServiceClient(conn)}
	w.group = w.Config.Names().SourceGroup("wages")
	w.AddSource(w.admin, func(topic string) {
		w.tp.Topic = topic
		fill(w)
	})
	w.reaches(w.tp, 0)
	return w
}

// payment is a source record that pays c1 one gold.
const payment = `{"id": "c1", "currency": {"gold": 1}}`

func (w *sourcePlatform) pay(times int) {
	w.T.Helper()
	w.deliver(slices.Repeat([]logrecord.Record{{Topic: w.tp.Topic, Key: []byte("c1"), Value: []byte(payment)}}, times)...)
}

func (w *sourcePlatform) deliver(records ...logrecord.Record) {
	w.T.Helper()
	if _, err := w.producer.Deliver(w.T.Context(), records).Wait(w.T.Context()); err != nil {
		w.T.Fatal(err)
	}
}

// position returns the source's committed position, or the zero value if it cannot be read.
func (w *sourcePlatform) position(tp logrecord.TopicPartition) kafka.Position {
	at, err := w.admin.GroupPositions(w.T.Context(), w.group, []logrecord.TopicPartition{tp})
	if err != nil {
		return kafka.Position{}
	}
	return at[tp]
}

func (w *sourcePlatform) reaches(tp logrecord.TopicPartition, offset int64) {
	w.T.Helper()
	testkit.Until(w.T, fmt.Sprint("the source is at offset ", offset), func() bool {
		at := w.position(tp)
		return at.Offset == offset && isIdle(at)
	})
}

// pause pauses a scope, and returns a function that resumes it.
func (w *sourcePlatform) pause(scope *adminv1.Scope) (resume func()) {
	w.T.Helper()
	request := &adminv1.PauseRequest{Scope: scope, Reason: "test"}
	if _, err := w.operator.Pause(w.T.Context(), request); err != nil {
		w.T.Fatal(err)
	}
	return func() {
		w.T.Helper()
		if _, err := w.operator.Resume(w.T.Context(), request); err != nil {
			w.T.Fatal(err)
		}
	}
}

// whilePaused calls do while the source is paused and its group is empty.
func (w *sourcePlatform) whilePaused(do func()) {
	w.T.Helper()
	resume := w.pause(&adminv1.Scope{Source: "wages"})
	testkit.Until(w.T, "the group is empty", func() bool {
		groups, err := w.admin.DescribeGroups(w.T.Context(), []string{w.group})
		return err == nil && len(groups[w.group].Members) == 0
	})
	do()
	resume()
}

// reports reports whether a problem in the status contains text.
func (w *sourcePlatform) reports(text string) bool {
	w.T.Helper()
	s, err := w.operator.GetStatus(w.T.Context(), &adminv1.GetStatusRequest{})
	if err != nil {
		w.T.Fatal(err)
	}
	return strings.Contains(strings.Join(health.Failures(s.GetProblems()), "\n"), text)
}

func (w *sourcePlatform) deleteBefore(offset int64) {
	w.T.Helper()
	if err := w.admin.DeleteRecordsBefore(w.T.Context(), map[logrecord.TopicPartition]int64{w.tp: offset}); err != nil {
		w.T.Fatal(err)
	}
}

// A source whose committed offsets have expired must neither skip nor repeat records. It stops, and
// reports an error that explains the remedy.
func TestSourceRefusesLostOffsets(t *testing.T) {
	t.Parallel()
	w := newSourcePlatform(t)
	w.pay(1)
	w.reaches(w.tp, 1)
	w.whilePaused(func() {
		w.pay(1)
		testkit.Until(w.T, "the group is deleted", func() bool { return w.admin.DeleteGroups(t.Context(), []string{w.group}) == nil })
	})
	testkit.Until(w.T, "the status reports the source", func() bool {
		return w.reports("source wages[0]: ") && w.reports("offset_lost") && w.reports("has expired") &&
			w.reports(`"platform resume --source wages"`)
	})
	w.WantGold(w.game, 101, 100)
	w.whilePaused(func() { kafkatest.ResetOffset(t, w.Kafka, w.group, w.tp, 1) })
	w.reaches(w.tp, 2)
	w.WantGold(w.game, 102, 100)
	testkit.Until(w.T, "the stall has ended", func() bool { return !w.reports("offset_lost") })

	w.whilePaused(func() {
		w.pay(1)
		w.deleteBefore(3)
	})
	testkit.Until(w.T, "the status reports the deleted record", func() bool { return w.reports("must continue at offset 2") })
}

// A source that has stopped reading because too many records are in flight does not skip the records
// that are deleted in the meantime.
func TestRunningSourceStallsAtDeletedRecords(t *testing.T) {
	if testing.Short() {
		t.Skip("waits until a source reports a stall")
	}
	t.Parallel()
	const maxInFlight = 256
	w := newSourcePlatform(t)
	resume := w.pause(&adminv1.Scope{Concern: "character"})
	w.pay(maxInFlight)
	testkit.Until(w.T, "the source is full", func() bool {
		return strings.HasPrefix(w.position(w.tp).Metadata, fmt.Sprint(maxInFlight, " "))
	})
	w.pay(2)
	w.deleteBefore(maxInFlight + 1)
	resume()
	// The source reads again once half of the records have run, one at a time. That can take minutes on a
	// busy machine, so keep waiting while it makes progress.
	for offset, stalled := int64(0), false; !stalled; {
		previous := offset
		testkit.Until(w.T, fmt.Sprintf("the source passes offset %d or reports the deleted record", previous), func() bool {
			if offset = w.position(w.tp).Offset; offset > maxInFlight {
				t.Fatalf("the source has skipped offset %d and is at %d", maxInFlight, offset)
			}
			stalled = w.reports("source wages[0]: ") && w.reports("offset_lost")
			return stalled || offset > previous
		})
	}
}

// A record takes effect once, although it is redriven through several dead letters, and both it and its redrives
// are read again.
func TestRedrivenSourceRecordTakesEffectOnce(t *testing.T) {
	t.Parallel()
	w := newSourcePlatform(t)
	redrives := logrecord.TopicPartition{Topic: w.Config.Names().SourceTopic()}
	redriveAll := func(want int) {
		t.Helper()
		out, err := w.operator.Redrive(t.Context(), &adminv1.RedriveRequest{All: true, Reason: "fixed"})
		if err != nil || strings.Count(redriven(out), "redriven") != want {
			t.Fatalf("got %v, %v; want %d redrives", out, err, want)
		}
	}
	setFormat := func(format string) {
		t.Helper()
		w.whilePaused(func() {
			w.Config.Sources[0].Format = &format
			nodetest.Publish(t, w.Kafka, w.Config)
		})
	}

	// After a panic, both the processor and the source write a dead letter. Only the source's is redriven.
	w.Broken.Store(true)
	w.pay(1)
	w.reaches(w.tp, 1)
	w.Broken.Store(false)
	redriveAll(1)
	w.reaches(redrives, 1)
	w.WantGold(w.game, 101, 100)

	// A record that cannot be decoded leaves no idempotency record.
	setFormat("protobuf")
	w.pay(1)
	w.reaches(w.tp, 2)
	setFormat("json")
	redriveAll(1)
	w.reaches(redrives, 2)
	w.WantGold(w.game, 102, 100)

	w.whilePaused(func() {
		kafkatest.ResetOffset(t, w.Kafka, w.group, w.tp, 0)
		kafkatest.ResetOffset(t, w.Kafka, w.group, redrives, 0)
	})
	w.reaches(w.tp, 2)
	w.reaches(redrives, 2)
	redriveAll(0)
	w.WantGold(w.game, 102, 100)
}
