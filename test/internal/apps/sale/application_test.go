package sale

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/examples/shop/partner"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// Hosted Kafka is priced and limited by partitions.
func TestDefaultsNeedAtMost60Partitions(t *testing.T) {
	file, err := platformfile.Parse([]byte("name: sale"), "platform.yaml")
	if err != nil {
		t.Fatal(err)
	}
	config := node.Application(Application(partner.Client{})).Complete(file).Proto()
	partitions := 0
	for _, topic := range topology.Topics(config) {
		partitions += topic.Partitions
	}
	t.Logf("%d Concerns and indexes need %d partitions", len(config.GetConcerns()), partitions)
	if partitions > 60 || len(config.GetConcerns()) < 7 {
		t.Error("want at most 60 partitions for all seven Concerns and their indexes")
	}
}

func TestSeveralWorkersNeedEveryPartitionKey(t *testing.T) {
	keyed := func() platform.Application {
		app := PartitionByEvent(Application(partner.Client{}))
		// The sale has no unique field of its own.
		ticket := &app.Concerns[len(app.Concerns)-1]
		ticket.Unique = []rkcyimpl.Unique{
			{Field: "order_id", Index: "ticket_order_id", PartitionKey: 1, Value: func(proto.Message) string { return "" }},
		}
		return app
	}
	partitionKeys := func(app platform.Application) map[string]*int32 {
		keys := map[string]*int32{}
		for i := range app.Concerns {
			c := &app.Concerns[i]
			keys[c.Name] = &c.PartitionKey
			for j := range c.Indexes {
				keys[c.Indexes[j].Name] = &c.Indexes[j].PartitionKey
			}
			for j := range c.Unique {
				keys[c.Unique[j].Index] = &c.Unique[j].PartitionKey
			}
		}
		return keys
	}
	for _, setting := range []string{"active_processors: 2", "processor: {workers: 2}"} {
		// check returns what the start of a processor says.
		check := func(app platform.Application, exceptions string) error {
			file, err := platformfile.Parse(fmt.Appendf(nil, "name: sale\n%s\nwithout_partition_key: [%s]\n"+
				"kafka: {bootstrap: 'kafka:9092'}\nstorage: {targets: [{name: main, dsn: 'postgres://db/sale'}]}",
				setting, exceptions), "platform.yaml")
			if err != nil {
				t.Fatal(err)
			}
			cfg := node.Config{Application: node.Application(app), Roles: node.Roles{Processor: true}}
			cfg.Platform = cfg.Application.Complete(file)
			return cfg.Validate()
		}
		if err := check(keyed(), ""); err != nil {
			t.Fatalf("%s: %v", setting, err)
		}
		for name := range partitionKeys(keyed()) {
			app := keyed()
			*partitionKeys(app)[name] = 0
			if err := check(app, "other"); err == nil || !strings.Contains(err.Error(), "no partition key: "+name+".") {
				t.Errorf("%s, without the key of %s: %v", setting, name, err)
			}
			if err := errors.Join(check(app, name), check(app, "all")); err != nil {
				t.Errorf("%s, with an exception for %s: %v", setting, name, err)
			}
		}
	}
}
