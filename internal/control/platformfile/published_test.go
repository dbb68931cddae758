package platformfile_test

import (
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
min_insync_replicas: 2
idempotency_window: 36h
active_processors: all
routing: log
concerns:
  - {name: stock, partitions: 8, retention: {process: 2d, storage: forever, dead_letter: 90m}}
  - {name: order, change_handlers: [{name: mail}, {name: index, from: beginning}]}
storage:
  targets:
    - {name: main, dsn: "postgres://shop:secret@db/shop"}
    - {name: copy, role: secondary}
edge: {response_partitions: 4, callers: [{caller: "*", rate: 10}]}
schedules: [{name: nightly, cron: "0 3 * * *", method: shop.v1.Shop/Close, request: {days: 3, note: "a: b"}}]
sources: [{name: deliveries, topic: deliveries, method: shop.v1.Shop/Deliver, from: earliest}]
events: {topics: [{name: orders}]}
`), "platform.yaml")
	if err != nil {
		t.Fatal(err)
	}
	text, err := platformfile.Export(original.Proto(), "main")
	if err != nil {
		t.Fatal(err)
	}
	exported, err := platformfile.Parse(text, "platform.json")
	if err != nil {
		t.Fatalf("%v\n%s", err, text)
	}
	if !proto.Equal(exported.Proto(), original.Proto()) || exported.Primary().GetName() != "main" ||
		strings.Contains(string(text), "secret") {
		t.Errorf("the exported file publishes\n%v\nwant\n%v\n%s", exported.Proto(), original.Proto(), text)
	}
}
