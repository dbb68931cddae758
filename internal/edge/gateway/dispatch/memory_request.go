package dispatch

import (
	"bytes"
	"io"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
)

// ValueBytes estimates the memory of a decoded field or list element, which can have as few as two bytes on the wire.
const ValueBytes = 100

// requestBytes estimates the memory that a request for m will need once it is decoded. It is never 0, so that even an
// empty request is refused, before it has any effect, if its end user has too many unread responses.
func requestBytes(m *Method, codec frame.Codec, body []byte) int {
	values := 0
	switch {
	case len(body) < SmallBytes/ValueBytes: // not worth counting
	case codec == frame.JSON:
		values = bytes.Count(body, []byte(","))
	default:
		values = countValues(m.Input.Descriptor(), body, protowire.DefaultRecursionLimit)
	}
	return Copies*len(body) + ValueBytes*(values+1)
}

// countValues counts the fields of an encoded message, to the given depth, as far as they can be decoded.
func countValues(md protoreflect.MessageDescriptor, data []byte, depth int) (count int) {
	for ; len(data) > 0 && depth > 0; count++ {
		number, kind, size := protowire.ConsumeField(data)
		if size < 0 {
			break
		}
		if fd := md.Fields().ByNumber(number); fd != nil && fd.Message() != nil && kind == protowire.BytesType {
			_, _, tag := protowire.ConsumeTag(data)
			nested, _ := protowire.ConsumeBytes(data[tag:])
			count += countValues(fd.Message(), nested, depth-1)
		}
		data = data[size:]
	}
	return count
}

// ReadAll reads a request. For an end user, who may withhold the last byte, it reserves the memory until then.
func (m *Memory) ReadAll(who *Client, from io.Reader) ([]byte, error) {
	if !who.untrusted {
		return io.ReadAll(from)
	}
	r := reservingReader{from: from, reservation: m.Empty(who.Account)}
	defer r.reservation.Release()
	return io.ReadAll(&r)
}

type reservingReader struct {
	from        io.Reader
	reservation admission.Reservation
	read        int
}

// Read implements io.Reader.
func (r *reservingReader) Read(p []byte) (int, error) {
	n, err := r.from.Read(p)
	r.read += n
	if r.read > SmallBytes {
		if st := r.reservation.Resize(admission.Bytes, Copies*r.read); st != nil {
			return 0, st.Err()
		}
	}
	return n, err
}
