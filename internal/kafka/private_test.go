package kafka

import (
	"strings"
	"testing"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"
)

func TestChangedPrivateFieldsAreRefused(t *testing.T) {
	if err := CheckClient(); err != nil {
		t.Fatalf("the pinned version: %v", err)
	}
	type metadata struct{ serialized []byte }
	const notJoined = "\xff\xff\xff\xff"
	consumer, valid := &kafka.Consumer{}, &metadata{[]byte("CGMDv2:" + notJoined + "sample\x00\x00\x01")}
	if err := checkFields(consumer, valid); err != nil {
		t.Fatalf("the stand-in for the metadata: %v", err)
	}
	for name, c := range map[string]struct{ consumer, metadata any }{
		"no handle":               {&struct{}{}, valid},
		"the handle is a pointer": {&struct{ handle *struct{} }{}, valid},
		"no queue":                {&struct{ handle struct{} }{}, valid},
		"a queue of another type": {&struct{ handle struct{ rkq *int } }{}, valid},
		"no bytes":                {consumer, &struct{}{}},
		"a slice of another type": {consumer, &struct{ serialized []int }{}},
		"a later format":          {consumer, &metadata{[]byte("CGMDv3:" + notJoined + "sample\x00\x00\x01")}},
		"a longer generation":     {consumer, &metadata{[]byte("CGMDv2:" + notJoined + notJoined + "sample\x00\x00\x01")}},
		"the member comes first":  {consumer, &metadata{[]byte("CGMDv2:" + notJoined + "\x00sample\x00\x01")}},
	} {
		if err := checkFields(c.consumer, c.metadata); err == nil || !strings.Contains(err.Error(), "go.mod") {
			t.Errorf("%s: %v", name, err)
		}
	}
}
