package codec

import (
	"bytes"
	"math"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
)

// written returns what write appends to "before". It fails the test if write exceeds the room for its fields and size.
func written(t *testing.T, fields, size int, write func(Cursor) Cursor) []byte {
	t.Helper()
	room := len("before") + fields*maxFraming + size + 1
	memory := bytes.Repeat([]byte{0xee}, room+16)
	b, c := Reserve(append(memory[:0:room], "before"...), fields, size)
	out := write(c).UpTo(b)
	if &out[0] != &memory[0] || bytes.Count(memory[room:], []byte{0xee}) != 16 {
		t.Fatalf("%d fields with %d bytes have not stayed within their room", fields, size)
	}
	return out
}

func TestCursorWritesTextsOfAnyLength(t *testing.T) {
	sizes := []int{1<<14 - 1, 1 << 14, 1<<21 - 1, 1 << 21}
	for n := range 140 {
		sizes = append(sizes, n)
	}
	for _, size := range sizes {
		text := strings.Repeat("0123456", size/7+1)[:size]
		field := func(number protowire.Number) []byte {
			return protowire.AppendString(protowire.AppendTag([]byte("before"), number, protowire.BytesType), text)
		}
		optional := func(number protowire.Number) []byte {
			if text == "" {
				return []byte("before")
			}
			return field(number)
		}
		for name, test := range map[string]struct {
			write func(Cursor) Cursor
			want  []byte
		}{
			"Text":    {func(c Cursor) Cursor { return c.Text(15, text) }, optional(15)},
			"FarText": {func(c Cursor) Cursor { return c.FarText(2047, text) }, optional(2047)},
			"Length":  {func(c Cursor) Cursor { return c.Length(1, size).Raw(text) }, field(1)},
			"End":     {func(c Cursor) Cursor { return c.Begin(2).Raw(text).End(c.Begin(2)) }, field(2)},
			"EndWide": {func(c Cursor) Cursor {
				start := c.Begin(3).Widen()
				return start.Raw(text).EndWide(start)
			}, field(3)},
			"BeginUntagged": {func(c Cursor) Cursor {
				start := c.BeginUntagged()
				return start.Raw(text).EndWide(start)
			}, protowire.AppendString([]byte("before"), text)},
		} {
			if got := written(t, 1, size, test.write); !bytes.Equal(got, test.want) {
				t.Errorf("%s of %d bytes: got %.20q, want %.20q", name, size, got, test.want)
			}
		}
	}
}

func TestCursorWritesNumbersAndFlags(t *testing.T) {
	w := Writer{Bytes: []byte("before")}
	w.Number(1, 127)
	w.Number(15, math.MaxUint64)
	w.Number(16, 128)
	w.Number(2047, math.MaxUint64)
	for _, field := range []protowire.Number{15, 16, 2047} {
		w.Number(field, 1)
	}
	got := written(t, 7, 0, func(c Cursor) Cursor {
		c = c.Number(1, 127).Number(2, 0).Number(15, math.MaxUint64).FarNumber(16, 128).FarNumber(2047, math.MaxUint64)
		return c.Flag(15).Flag(16).Flag(2047)
	})
	if !bytes.Equal(got, w.Bytes) {
		t.Errorf("got %q, want %q", got, w.Bytes)
	}
}

func TestReserveGrowsAFullBuffer(t *testing.T) {
	b, c := Reserve([]byte("before")[:6:6], 1, 4)
	if got := c.Text(1, "text").UpTo(b); string(got) != "before\n\x04text" {
		t.Errorf("got %q", got)
	}
}
