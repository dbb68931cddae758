package operations

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Records that share a Kafka offset are shown as separate rows, and the j key selects them one at a
// time.
func TestBrowserMessagesThatShareAnOffset(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a platform and a browser for one rare case")
	}
	w := newSite(t, false)
	producer, err := kafka.NewProducer(kafka.Config{Bootstrap: w.cfg.GetKafka().GetBootstrap()})
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	var records []logrecord.Record
	for range 3 {
		id := txn.NewID()
		value, err := proto.Marshal(&rkcyv1.Response{TxnId: id[:]})
		if err != nil {
			t.Fatal(err)
		}
		records = append(records, logrecord.Record{Topic: w.cfg.Names().ResponseTopic(), Key: id[:], Value: value, Aggregatable: true})
	}
	if _, err := producer.Deliver(t.Context(), logrecord.Aggregate(records)).Wait(t.Context()); err != nil {
		t.Fatal(err)
	}
	p := w.open(t)
	p.visit("#/messages?kind=response&since=3600000")
	p.await("all are listed", "document.querySelectorAll('[data-row]').length === 3")
	for _, row := range []string{"0", "1", "2"} {
		p.key("j")
		p.await("only row "+row+" is chosen",
			"[...document.querySelectorAll('.chosen')].map((e) => e.sectionRowIndex).join() === '"+row+"'")
	}
}
