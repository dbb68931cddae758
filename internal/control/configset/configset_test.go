package configset_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/bufbuild/protocompile"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/internal/control/configset"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/testkit/registrytest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const limitsProto = `syntax = "proto3";
package configsettest;
import "google/protobuf/timestamp.proto";
enum Mode { MODE_NONE = 0; MODE_HARD = 1; }
message Range { int64 low = 1; int64 high = 2; }
message Limits {
  string id = 1;
  int32 max_characters = 2;
  Mode mode = 3;
  Range gold = 4;
  repeated Range tiers = 5;
  repeated string tags = 6;
  map<string, int64> by_name = 7;
  optional double factor = 8;
  google.protobuf.Timestamp since = 9;
  oneof who { string one = 10; string other = 11; }
  bool strict = 12;
}`

// limits returns the definition of a config Concern with a field of every kind.
func limits(t testing.TB) configset.Definition {
	t.Helper()
	compiler := protocompile.Compiler{Resolver: protocompile.WithStandardImports(&protocompile.SourceResolver{
		Accessor: protocompile.SourceAccessorFromMap(map[string]string{"limits.proto": limitsProto}),
	})}
	files, err := compiler.Compile(context.Background(), "limits.proto")
	if err != nil {
		t.Fatal(err)
	}
	desc := files[0].Messages().ByName("Limits")
	get := func(m proto.Message, name protoreflect.Name) protoreflect.Value {
		return m.ProtoReflect().Get(desc.Fields().ByName(name))
	}
	return configset.Definition{
		Name: "limits", New: func() proto.Message { return dynamicpb.NewMessage(desc) },
		KeyOf: func(m proto.Message) string { return get(m, "id").String() },
		Validate: func(m proto.Message) error {
			if n := get(m, "max_characters").Int(); n > 100 {
				return txn.Errorf(errcode.InvalidArgument, "max_characters is %d; at most 100 make sense", n)
			}
			return nil
		},
	}
}

func parse(t *testing.T, d configset.Definition, text string) []proto.Message {
	t.Helper()
	instances, err := configset.Parse(d, []byte(text), "limits.yaml")
	if err != nil {
		t.Fatal(err)
	}
	return instances
}

// world publishes a platform and returns its log and topic names.
func world(t *testing.T) (kafka.Config, topology.Names) {
	t.Helper()
	log := kafkatest.Config(t)
	cfg := platformfile.Config{
		File: &platformv1.File{
			Name:     new(kafkatest.Name(t, "configset")),
			Concerns: []*platformv1.Concern{{Name: new("player"), Partitions: new(int32(1))}},
		},
	}
	update, err := rollout.PrepareUpdate(t.Context(), log, cfg)
	if err == nil {
		_, err = update.Apply(t.Context(), "test")
	}
	if err != nil {
		t.Fatal(err)
	}
	return log, cfg.Names()
}

func replace(t *testing.T, log kafka.Config, names topology.Names, d configset.Definition, text, author string) *rkcyv1.ConfigVersion {
	t.Helper()
	r, err := configset.PrepareReplace(t.Context(), log, names, d, parse(t, d, text))
	if err != nil {
		t.Fatal(err)
	}
	v, err := r.Apply(t.Context(), author)
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func TestReplace(t *testing.T) {
	log, names := world(t)
	d := limits(t)
	if v := replace(t, log, names, d, "- {id: low, max_characters: 3}\n- {id: high, max_characters: 9, gold: {low: 1}}\n",
		"anna"); v.GetVersion() != 1 {
		t.Errorf("version %d, want 1", v.GetVersion())
	}
	r, err := configset.PrepareReplace(t.Context(), log, names, d,
		parse(t, d, "- {id: low, max_characters: 5, one: a, factor: 0.5}\n- {id: new}\n"))
	if err != nil {
		t.Fatal(err)
	}
	var lines []string
	for _, c := range r.Changes {
		lines = append(lines, c.String())
	}
	want := `remove high: {"id":"high","max_characters":9,"gold":{"low":"1"}}
change low: max_characters: 3 -> 5, factor: (not set) -> 0.5, one: (not set) -> "a"
add new: {"id":"new"}`
	if got := strings.Join(lines, "\n"); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
	if r.Current.GetVersion() != 1 || r.Current.GetAuthor() != "anna" {
		t.Errorf("current: %v", r.Current)
	}
	// PrepareReplace changed nothing, and republishing the same set creates no version.
	if v := replace(t, log, names, d, "- {id: high, gold: {low: 1}, max_characters: 9}\n- {id: low, max_characters: 3}\n",
		"ben"); v.GetVersion() != 1 || v.GetAuthor() != "anna" {
		t.Errorf("the same set made version %v", v)
	}
	if v, err := r.Apply(t.Context(), "ben"); err != nil || v.GetVersion() != 2 {
		t.Errorf("%v, %v", v, err)
	}
	// Another Concern shares the version numbers but has a separate set.
	other := d
	other.Name = "prices"
	if v := replace(t, log, names, other, "- id: a\n", "carl"); v.GetVersion() != 3 {
		t.Errorf("version %d, want 3", v.GetVersion())
	}
	if v := replace(t, log, names, d, "[]", "dora"); v.GetVersion() != 4 || len(v.GetInstances()) != 0 {
		t.Errorf("%v", v)
	}
}

// Exactly one of several concurrent replacements succeeds, even if later versions are published
// before the others check their result.
func TestConcurrentReplaceHasOneWinner(t *testing.T) {
	log, names := world(t)
	d := limits(t)
	for round := range 3 {
		const operators = 4
		replacements := make([]*configset.Replacement, operators)
		for i := range replacements {
			instances := parse(t, d, fmt.Sprintf("- {id: of-%d, max_characters: %d}\n", i, round))
			var err error
			replacements[i], err = configset.PrepareReplace(t.Context(), log, names, d, instances)
			if err != nil {
				t.Fatal(err)
			}
		}
		errs := make([]error, operators)
		var wg sync.WaitGroup
		for i, r := range replacements {
			wg.Go(func() { _, errs[i] = r.Apply(t.Context(), fmt.Sprintf("operator-%d", i)) })
		}
		wg.Wait()
		var latest *rkcyv1.ConfigVersion
		if err := configset.Read(t.Context(), log, names, func(v *rkcyv1.ConfigVersion) { latest = v }); err != nil {
			t.Fatal(err)
		}
		if latest.GetVersion() != uint64(round+1) {
			t.Fatalf("version %d after round %d", latest.GetVersion(), round)
		}
		for i, err := range errs {
			if won := latest.GetAuthor() == fmt.Sprintf("operator-%d", i); won != (err == nil) {
				t.Errorf("operator %d: won %v, error %v", i, won, err)
			}
			if err != nil && (txn.CodeOf(err) != errcode.Aborted || !strings.Contains(err.Error(), latest.GetAuthor())) {
				t.Errorf("operator %d: %v", i, err)
			}
		}
	}
	// A replacement that is two versions out of date loses too.
	late, err := configset.PrepareReplace(t.Context(), log, names, d, parse(t, d, "- id: late\n"))
	if err != nil {
		t.Fatal(err)
	}
	replace(t, log, names, d, "- id: x\n", "quick")
	replace(t, log, names, d, "- id: y\n", "quicker")
	if _, err := late.Apply(t.Context(), "late"); txn.CodeOf(err) != errcode.Aborted || !strings.Contains(err.Error(), "quick ") {
		t.Errorf("late: %v", err)
	}
}

func send(t *testing.T, log kafka.Config, names topology.Names, value []byte) {
	t.Helper()
	p, err := kafka.NewProducer(log)
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	if err := p.Send(t.Context(), names.ConfigTopic(), 0, []byte("limits"), value); err != nil {
		t.Fatal(err)
	}
}

func TestFollow(t *testing.T) {
	log, names := world(t)
	var logged lockedBuffer
	log.Logger = slog.New(slog.NewTextHandler(&logged, nil))
	d := limits(t)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	follow := func() (<-chan *configset.State, <-chan error) {
		states, done := make(chan *configset.State, 100), make(chan error, 1)
		go func() {
			done <- configset.Follow(ctx, log, names, []configset.Definition{d}, func(s *configset.State) { states <- s })
		}()
		return states, done
	}
	next := func(states <-chan *configset.State, version uint64, keys int) {
		t.Helper()
		select {
		case s := <-states:
			if s.Version != version || len(s.Sets["limits"].Instances) != keys {
				t.Errorf("version %d with %d instances, want %d with %d", s.Version, len(s.Sets["limits"].Instances), version, keys)
			}
		case <-time.After(time.Minute):
			t.Fatalf("version %d did not come", version)
		}
	}
	early, earlyDone := follow()
	next(early, 0, 0) // an empty topic also yields a state
	replace(t, log, names, d, "- id: a\n", "anna")
	next(early, 1, 1)
	replace(t, log, names, d, "- id: a\n- id: b\n", "anna")
	next(early, 2, 2)

	// Unusable records are skipped: malformed ones, a duplicate version number, a corrupt instance,
	// and an instance under the wrong key.
	marshal := func(v *rkcyv1.ConfigVersion) []byte {
		raw, err := proto.Marshal(v)
		if err != nil {
			t.Fatal(err)
		}
		return raw
	}
	send(t, log, names, []byte{0xff, 0xff})
	send(t, log, names, nil)
	send(t, log, names, marshal(&rkcyv1.ConfigVersion{Version: 2, Concern: "limits"}))
	send(t, log, names, marshal(&rkcyv1.ConfigVersion{
		Version: 3, Concern: "limits", Author: "vandal", Instances: []*rkcyv1.ConfigInstance{{Key: "a", Value: []byte{0xff}}},
	}))
	send(t, log, names, marshal(&rkcyv1.ConfigVersion{Version: 4, Concern: "limits", Instances: []*rkcyv1.ConfigInstance{{Key: "a"}}}))
	send(t, log, names, marshal(&rkcyv1.ConfigVersion{Version: 5, Concern: "not ours"}))
	for position := uint64(3); position <= 5; position++ {
		if s := <-early; s.Version != 2 || s.Position != position {
			t.Errorf("version %d at position %d, want 2 at %d", s.Version, s.Position, position)
		}
	}
	late, lateDone := follow()
	next(late, 2, 2)
	if v := replace(t, log, names, d, "- id: c\n", "ben"); v.GetVersion() != 6 {
		t.Errorf("version %d, want 6", v.GetVersion())
	}
	next(early, 6, 1)
	next(late, 6, 1)
	stop()
	for _, done := range []<-chan error{earlyDone, lateDone} {
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
	for _, want := range []string{"malformed record", "version=3", "vandal", "version=4", "keeping the previous set"} {
		if !strings.Contains(logged.String(), want) {
			t.Errorf("the log lacks %q:\n%s", want, logged.String())
		}
	}
}

func TestReadFailsWithoutTopicOrBroker(t *testing.T) {
	log := kafkatest.Config(t)
	names := platformfile.Config{File: &platformv1.File{Name: new(kafkatest.Name(t, "nowhere"))}}.Names()
	_, err := configset.PrepareReplace(t.Context(), log, names, limits(t), nil)
	if txn.CodeOf(err) != errcode.NotFound || !strings.Contains(err.Error(), "platform update") {
		t.Errorf("got %v", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	log.Bootstrap = "127.0.0.1:1"
	if err := configset.Read(ctx, log, names, func(*rkcyv1.ConfigVersion) {}); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("got %v", err)
	}
}

type lockedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *lockedBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *lockedBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

func TestSetMustFitMessageLimit(t *testing.T) {
	log, d := kafkatest.Config(t), limits(t)
	_, v := registrytest.Update(t, log, "name: "+kafkatest.Name(t, "configset")+
		"\nkafka: {max_message_bytes: 1MiB}\nconcerns: [{name: player}]\n")
	names := topology.NewNames(v.GetConfig())
	replace(t, log, names, d, "- id: a\n  one: "+strings.Repeat("x", 400_000), "test")
	_, err := configset.PrepareReplace(t.Context(), log, names, d, parse(t, d, "- id: a\n  one: "+strings.Repeat("x", 420_000)))
	if err == nil || !strings.Contains(err.Error(), "at most 419430 are allowed while kafka.max_message_bytes") {
		t.Errorf("got %v, want an error that names the limit and the setting", err)
	}
}
