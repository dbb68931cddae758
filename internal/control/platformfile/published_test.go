package platformfile_test

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
)

func TestExportPublishesSameConfiguration(t *testing.T) {
	original, err := platformfile.Parse([]byte(`
name: shop
environment: test
development: true
replication_factor: 3
idempotency_window: 36h
active_processors: all
routing: log
concerns:
  - {name: stock, partitions: 8, retention: {storage: forever, dead_letter: 1h30m}}
  - {name: order}
  - {name: stock_by_size, partitions: 2}
storage:
  targets:
    - {name: main, dsn: "postgres://shop:secret@db/shop"}
    - {name: copy, role: secondary}
edge: {callers: [{caller: "*", rate: 10}]}
schedules: [{name: nightly, cron: "0 3 * * *", method: shop.v1.Shop/Close, request: {days: 3, note: "a: b"}}]
sources: [{name: deliveries, topic: deliveries, method: shop.v1.Shop/Deliver, from: earliest}]
events: {topics: [{name: orders}]}
`), "platform.yaml")
	if err != nil {
		t.Fatal(err)
	}
	complete := func(c platformfile.Config) platformfile.Config {
		return c.WithIndex("stock_by_size", "stock", "x").WithIndex("stock_name", "stock", "").
			WithChangeHandler("order", "mail", false).WithChangeHandler("order", "index", true)
	}
	original = complete(original)
	// The application has dropped two published indexes, one of which had a partition count of its own.
	published := original.WithIndex("dropped", "order", "").WithConcern("resized").WithIndex("resized", "stock", "").Proto()
	text, err := original.Export(published)
	if err != nil {
		t.Fatal(err)
	}
	exported, err := platformfile.Parse(text, "platform.json")
	if err != nil {
		t.Fatalf("%v\n%s", err, text)
	}
	exported = complete(exported)
	if err := exported.CheckWorkers(nil); err != nil {
		t.Errorf("the exported file cannot be published: %v", err)
	}
	if !proto.Equal(exported.Proto(), original.Proto()) || exported.Primary().GetName() != "main" ||
		strings.Contains(string(text), "secret") {
		t.Errorf("the exported file publishes\n%v\nwant\n%v\n%s", exported.Proto(), original.Proto(), text)
	}
}

func TestTargetNeedsAnotherNameThanChangeHandler(t *testing.T) {
	c, err := platformfile.Parse([]byte("name: x\nconcerns: [{name: a}]\nstorage: {targets: [{name: mail}]}"), "x.yaml")
	if err != nil {
		t.Fatal(err)
	}
	err = c.WithChangeHandler("a", "mail", false).Validate()
	if err == nil || !strings.Contains(err.Error(), "storage.targets[0].name: mail is also the name of a change handler") {
		t.Errorf("got %v", err)
	}
}

func TestOmittedCountsKeepThePublishedOnes(t *testing.T) {
	complete := func(text string) platformfile.Config {
		c, err := platformfile.Parse([]byte("name: x\n"+text), "x.yaml")
		if err != nil {
			t.Fatal(err)
		}
		return c.WithConcern("a").WithIndex("same", "a", "").WithIndex("own", "a", "").WithEventTopic("e")
	}
	published := complete("concerns: [{name: a, partitions: 4}, {name: own, partitions: 7}]\n" +
		"events: {topics: [{name: e, partitions: 9}]}").Proto()
	published.IdempotencyCoordinator = "a"
	for text, want := range map[string]string{
		"":                                       "map[a:4 added:4 keyed:4 own:7 plain:1 same:4]",
		"concerns: [{name: a, partitions: 2}]":   "map[a:2 added:2 keyed:2 own:7 plain:1 same:2]",
		"concerns: [{name: own, partitions: 1}]": "map[a:4 added:4 keyed:4 own:1 plain:1 same:4]",
	} {
		p := complete(text).WithIndex("added", "a", "").WithConcern("plain").WithConcern("keyed").WithPartitionKey("keyed", 1).
			WithPublishedCounts(published).Proto()
		got := map[string]int32{}
		for _, c := range p.GetConcerns() {
			got[c.GetName()] = c.GetPartitions()
		}
		if fmt.Sprint(got) != want || p.GetEventTopics()[0].GetPartitions() != 9 {
			t.Errorf("%q: got %v, want %s and 9 for events", text, p, want)
		}
	}
}

func TestOnlyNewSchedulesMustSetMissed(t *testing.T) {
	parse := func(schedules string) platformfile.Config {
		c, err := platformfile.Parse([]byte("name: x\nschedules: ["+schedules+"]"), "x.yaml")
		if err != nil { // the file in an older backup has no such setting
			t.Fatal(err)
		}
		return c
	}
	without, with := parse(`{name: bill, cron: "@daily", job: j}`), parse(`{name: bill, cron: "@daily", job: j, missed: all}`)
	other := parse(`{name: other, cron: "@daily", job: j}`)
	for _, published := range []platformfile.Config{parse(""), with, other} {
		err := without.CheckMissed(published.GetSchedules())
		if err == nil || !strings.Contains(err.Error(), "schedules[0].missed: is missing") {
			t.Errorf("after %v: got %v, want a refusal", published.GetSchedules(), err)
		}
		if err := with.CheckMissed(published.GetSchedules()); err != nil {
			t.Error(err)
		}
	}
	if err := without.CheckMissed(without.GetSchedules()); err != nil {
		t.Errorf("a published schedule is refused: %v", err)
	}
}

func TestRoleClaimNeedsRoles(t *testing.T) {
	_, err := platformfile.Parse([]byte(`{name: x, edge: {auth: {issuers: [{url: "https://id.example", role_claim: groups}]}}}`), "x.yaml")
	if err == nil || !strings.Contains(err.Error(), "edge.auth.issuers[0].role_claim: needs roles") {
		t.Errorf("got %v, want a refusal", err)
	}
}
