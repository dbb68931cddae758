package codec

import (
	"bytes"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
)

func TestNestedFieldsHaveTheShortestLength(t *testing.T) {
	for _, size := range []int{0, 1, 127, 128, 129, 1<<14 - 1, 1 << 14, 1<<21 - 1, 1 << 21} {
		content := bytes.Repeat([]byte("0123456"), size)[:size]
		want := protowire.AppendBytes(protowire.AppendTag([]byte("before"), 15, protowire.BytesType), content)

		narrow, wide := BeginField([]byte("before"), 15), BeginWideField([]byte("before"), 15)
		if got := EndField(append(narrow, content...), len(narrow)); !bytes.Equal(got, want) {
			t.Errorf("EndField of %d bytes: got %.20q, want %.20q", size, got, want)
		}
		if got := EndWideField(append(wide, content...), len(wide)); !bytes.Equal(got, want) {
			t.Errorf("EndWideField of %d bytes: got %.20q, want %.20q", size, got, want)
		}
		if got := AppendText([]byte("before"), 15, content); size > 0 && !bytes.Equal(got, want) {
			t.Errorf("AppendText of %d bytes: got %.20q, want %.20q", size, got, want)
		}
	}
}
