package frame_test

import (
	"strings"
	"testing"

	"google.golang.org/grpc/mem"

	"github.com/rocketcycle/rocketcycle/internal/base/codec/testdata/samplev1"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
)

func TestMessageOutlivesItsBuffer(t *testing.T) {
	c := frame.NewMessageCodec()
	for _, size := range []int{0, 10, 5000, 2 << 20} {
		text, got := strings.Repeat("a", size), &samplev1.Sample{}
		data, err := c.Marshal(&samplev1.Sample{Text: text, Data: []byte(text)})
		if err != nil {
			t.Fatal(err)
		}
		err = c.Unmarshal(data, got)
		clear(data[0].ReadOnlyData())
		data.Free()
		if err != nil || got.GetText() != text || string(got.GetData()) != text {
			t.Errorf("%d bytes: the message has changed: %v", size, err)
		}
	}
}

func TestInvalidTextIsRefused(t *testing.T) {
	c := frame.NewMessageCodec()
	if _, err := c.Marshal(&samplev1.Sample{Text: strings.Repeat("\xff", 5000)}); err == nil {
		t.Error("it was encoded")
	}
	if c.Unmarshal(mem.BufferSlice{mem.SliceBuffer{1<<3 | 2, 1, 0xff}}, &samplev1.Sample{}) == nil {
		t.Error("it was decoded")
	}
}
