package changehandler_test

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint/failpointtest"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/flows/changehandler"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/event"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func paid(t *testing.T, topic string, cents int64) *rkcyv1.Change {
	id := txn.NewID()
	value, err := proto.Marshal(&event.BillPaid{BillId: "b", Cents: cents})
	if err != nil {
		t.Fatal(err)
	}
	return &rkcyv1.Change{
		Key: "b", TxnId: id[:], EffectiveTimeMs: 1_700_000_000_123,
		Events: []*rkcyv1.Event{{Type: "golden.event.BillPaid", Topic: topic, Value: value}},
	}
}

// Readers with read_committed see each event once, even if the log has duplicate changes and a
// publisher dies between sending and committing.
func TestEventsArePublishedOnceAfterCrash(t *testing.T) {
	f := newFeed(t)
	events := kafkatest.Name(t, "events")
	if _, err := f.admin.EnsureTopics(t.Context(), []kafka.TopicSpec{{Name: events, Partitions: 1, Replication: 1}}); err != nil {
		t.Fatal(err)
	}
	write := func(numbers ...uint64) {
		t.Helper()
		var batch []logrecord.Record
		for _, n := range numbers {
			value, _ := proto.Marshal(paid(t, events, int64(n)))
			batch = append(batch, logrecord.Record{Topic: f.topic, Key: []byte("b"), Value: value, Sequence: n})
		}
		if _, err := f.producer.Deliver(t.Context(), batch).Wait(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	publish := func(encode func(context.Context, *rkcyv1.Change) ([]logrecord.Record, error)) (stop func() error) {
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() {
			err := errors.New("it died")
			defer func() { done <- err }()
			err = changehandler.NewPublisher(f.config("events"), encode).Run(ctx)
		}()
		return func() error {
			cancel()
			return <-done
		}
	}
	encode := changehandler.Encoder{Source: "/shop/test/bill"}.Encode
	published := func() (out []int64) {
		log := f.log
		log.Extra = map[string]string{"isolation.level": "read_committed"}
		reader, err := kafka.NewReader(log)
		if err != nil {
			t.Fatal(err)
		}
		defer reader.Close()
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second) // an open transaction blocks the read
		defer cancel()
		_, _ = reader.ReadTo(ctx, logrecord.TopicPartition{Topic: events}, kafka.OffsetBeginning, func(r logrecord.Record) error {
			m, err := changehandler.Decode(r)
			if err != nil {
				t.Error(err)
				return err
			}
			out = append(out, m.(*event.BillPaid).GetCents())
			return nil
		})
		return out
	}
	write(1, 2, 1, 2, 3)
	stop := publish(encode)
	f.await("the first events", func() bool { return slices.Equal(published(), []int64{1, 2, 3}) })
	died := make(chan bool)
	failpointtest.Set(failpoint.EventsSent, 1, func() {
		close(died)
		runtime.Goexit()
	})
	defer failpointtest.Reset()
	write(3, 4, 5)
	<-died
	if err := stop(); err == nil {
		t.Error("it lives")
	}
	write(4, 6)
	stop = publish(encode)
	f.await("each event once", func() bool { return slices.Equal(published(), []int64{1, 2, 3, 4, 5, 6}) })
	if err := stop(); err != nil {
		t.Error(err)
	}
	// An event that cannot be encoded is not skipped, and the status reports it.
	stop = publish(func(context.Context, *rkcyv1.Change) ([]logrecord.Record, error) {
		return nil, errors.New("no such type")
	})
	write(7)
	f.await("the status reports the error", func() bool {
		_, metadata := f.position("events")
		return strings.Contains(metadata.Failure(), "no such type")
	})
	if err := stop(); err == nil {
		t.Error("the publisher skipped the event")
	}
	stop = publish(encode)
	f.await("it is published in the end", func() bool { return slices.Equal(published(), []int64{1, 2, 3, 4, 5, 6, 7}) })
	f.await("the status is clear again", func() bool { _, metadata := f.position("events"); return metadata.Failure() == "" })
	if err := stop(); err != nil {
		t.Error(err)
	}
}

// Events carry their CloudEvents attributes as headers.
func TestEncodeSetsCloudEventsHeaders(t *testing.T) {
	c := paid(t, "shop.bills", 7)
	for _, protobuf := range []bool{false, true} {
		records, err := changehandler.Encoder{Source: "/shop/test/bill", Protobuf: protobuf}.Encode(t.Context(), c)
		if err != nil || len(records) != 1 {
			t.Fatal(records, err)
		}
		r := records[0]
		if m, err := changehandler.Decode(r); err != nil || m.(*event.BillPaid).GetCents() != 7 {
			t.Errorf("%v, %v", m, err)
		}
		var headers []string
		for _, h := range r.Headers {
			headers = append(headers, h.Key+"="+string(h.Value))
		}
		kind := map[bool]string{false: "json", true: "protobuf"}[protobuf]
		want := fmt.Sprintf("ce_specversion=1.0 ce_id=%s-0 ce_source=/shop/test/bill ce_type=golden.event.BillPaid "+
			"ce_subject=b ce_time=2023-11-14T22:13:20.123Z content-type=application/%s", txnstate.ChangeID(c), kind)
		if got := strings.Join(headers, " "); got != want || r.Topic != "shop.bills" || string(r.Key) != "b" {
			t.Errorf("%s[%s] has the headers\n%s, want\n%s", r.Topic, r.Key, got, want)
		}
	}
	c.Events[0].Type = "golden.event.Unknown"
	if _, err := (changehandler.Encoder{}).Encode(t.Context(), c); err == nil || !strings.Contains(err.Error(), "golden.event.Unknown") {
		t.Errorf("unknown type: %v", err)
	}
}

// With a schema registry, a value starts with the ID of its schema.
func TestEncodePrefixesSchemaID(t *testing.T) {
	var asked []string
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var schema struct{ Schema, SchemaType string }
		err := json.NewDecoder(r.Body).Decode(&schema)
		raw, bad := base64.StdEncoding.DecodeString(schema.Schema)
		file := &descriptorpb.FileDescriptorProto{}
		if err = errors.Join(err, bad, proto.Unmarshal(raw, file)); err != nil || schema.SchemaType != "PROTOBUF" {
			t.Errorf("%s %q: %v", schema.SchemaType, schema.Schema, err)
		}
		if got := strings.Join(file.GetDependency(), " "); got != "google/protobuf/timestamp.proto" {
			t.Errorf("the schema needs %q", got)
		}
		if user, password, _ := r.BasicAuth(); user != "shop" || password != "secret" {
			http.Error(w, "who are you?", http.StatusUnauthorized)
			return
		}
		asked = append(asked, r.URL.Path)
		_, _ = fmt.Fprint(w, `{"id": 258, "version": 3}`)
	}))
	defer server.Close()
	c := paid(t, "shop.bills", 7)
	e := changehandler.Encoder{
		Protobuf: true, Registry: &changehandler.Registry{URL: strings.Replace(server.URL, "//", "//shop:secret@", 1)},
	}
	for range 2 {
		records, err := e.Encode(t.Context(), c)
		if err != nil {
			t.Fatal(err)
		}
		// The schema ID, then the message's index path: one element, for the third message.
		want := append([]byte{0, 0, 0, 1, 2, 2, 4}, c.GetEvents()[0].GetValue()...)
		if !slices.Equal(records[0].Value, want) {
			t.Errorf("%v, want %v", records[0].Value, want)
		}
	}
	if want := []string{"/subjects/shop.bills-value/versions", "/subjects/shop.bills-value"}; !slices.Equal(asked, want) {
		t.Errorf("asked for %q, want %q", asked, want)
	}
	e.Registry = &changehandler.Registry{URL: server.URL}
	if _, err := e.Encode(t.Context(), c); err == nil || !strings.Contains(err.Error(), "who are you?") {
		t.Errorf("an outsider: %v", err)
	}
}
