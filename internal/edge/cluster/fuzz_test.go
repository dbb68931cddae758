package cluster

import (
	"encoding/json"
	"testing"
)

// FuzzGossip checks that invalid node metadata is rejected and that looking up any partition number
// in any announcement is safe.
func FuzzGossip(f *testing.F) {
	f.Add([]byte(`{}`), int32(0))
	f.Add([]byte(`{"node":"a","topic":"t","epoch":1,"bits":"AQ=="}`), int32(7))
	f.Add([]byte(`{"n":"a","t":"t","e":-1,"p":"////"}`), int32(-1))
	f.Add([]byte(`[1,2]`), int32(1<<31-1))
	f.Add([]byte("\xff"), int32(8))
	f.Fuzz(func(t *testing.T, raw []byte, partition int32) {
		if m, err := parseMeta(raw); err == nil && m.check() != nil {
			t.Errorf("%+v is accepted, and wrong", m)
		}
		var c announcement
		if json.Unmarshal(raw, &c) == nil && c.has(partition) && partition < 0 {
			t.Errorf("%+v has partition %d", c, partition)
		}
	})
}
