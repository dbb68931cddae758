package codec

import (
	"encoding/binary"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
)

// Writer appends fields to an encoded message. It serves where building the message first would copy its contents.
// Like protobuf, it leaves out zero values.
type Writer struct {
	Bytes []byte
	// Err is the first error of Message.
	Err error
}

// Number appends an integer field that is neither zigzag-encoded nor fixed.
func (w *Writer) Number(field protowire.Number, n uint64) {
	if n != 0 {
		w.Bytes = binary.AppendUvarint(w.tag(field, protowire.VarintType), n)
	}
}

// Fixed64 appends a fixed64 field.
func (w *Writer) Fixed64(field protowire.Number, n uint64) {
	if n != 0 {
		w.Bytes = binary.LittleEndian.AppendUint64(w.tag(field, protowire.Fixed64Type), n)
	}
}

// Data appends a bytes field.
func (w *Writer) Data(field protowire.Number, value []byte) {
	if len(value) > 0 {
		w.Bytes = append(binary.AppendUvarint(w.tag(field, protowire.BytesType), uint64(len(value))), value...)
	}
}

// Text appends a string, which must be valid UTF-8.
func (w *Writer) Text(field protowire.Number, value string) {
	if len(value) > 0 {
		w.Bytes = append(binary.AppendUvarint(w.tag(field, protowire.BytesType), uint64(len(value))), value...)
	}
}

// Message appends a nested message, even if it is empty.
func (w *Writer) Message(field protowire.Number, m proto.Message) {
	start := w.Begin(field)
	if b, err := Append(w.Bytes, m); err == nil {
		w.Bytes = b
	} else if w.Err == nil {
		w.Err = err
	}
	w.End(start)
}

// Trusted is like Message for a message that AppendTrusted accepts.
func (w *Writer) Trusted(field protowire.Number, m wire.Message) {
	start := w.Begin(field)
	w.Bytes = AppendTrusted(w.Bytes, m)
	w.End(start)
}

// Begin starts a nested message. Pass its result to End after writing the message's fields.
func (w *Writer) Begin(field protowire.Number) (start int) {
	w.Bytes = append(w.tag(field, protowire.BytesType), 0)
	return len(w.Bytes)
}

// End finishes a nested message by filling in its length prefix.
func (w *Writer) End(start int) { w.Bytes = EndField(w.Bytes, start) }

func (w *Writer) tag(field protowire.Number, typ protowire.Type) []byte {
	return binary.AppendUvarint(w.Bytes, protowire.EncodeTag(field, typ))
}
