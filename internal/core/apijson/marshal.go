package apijson

import (
	"bytes"
	"cmp"
	"fmt"
	"strconv"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/protowalk"
)

// maxSpareBytes limits how much room Marshal adds for names and punctuation in advance. An edge reserves only the length of a
// response, which a slow client can keep in memory.
const maxSpareBytes = 64 << 10

// Marshal encodes m as compact JSON that includes unset fields. It fails if a JS_NUMBER is beyond 2^53, because a client
// would round it.
func Marshal(m proto.Message) ([]byte, error) {
	if m == nil {
		return []byte("{}"), nil
	}
	size := codec.Size(m)
	e := encoder{out: make([]byte, 0, size+min(2*size, maxSpareBytes)+64)} // a guess
	e.message(m.ProtoReflect(), nil)
	if err := cmp.Or(e.err, proto.CheckInitialized(m)); err != nil {
		return nil, err
	}
	return bytes.TrimSuffix(e.out, []byte{','}), nil
}

// CheckNumbers returns an error if a request has a JS_NUMBER beyond 2^53, which its sender may have rounded already.
func CheckNumbers(m proto.Message) error {
	if !layoutOf(m.ProtoReflect().Descriptor()).hasNumbers {
		return nil
	}
	var err error
	protowalk.EachMessage(m.ProtoReflect(), func(part protoreflect.Message) bool {
		for fd, v := range part.Range {
			if !codec.IsJSNumber(fd) {
				continue
			}
			if !fd.IsList() {
				err = cmp.Or(err, checkNumber(fd, v.String()))
				continue
			}
			for i := range v.List().Len() {
				err = cmp.Or(err, checkNumber(fd, v.List().Get(i).String()))
			}
		}
		return err == nil
	})
	return err
}

func checkNumber(fd protoreflect.FieldDescriptor, digits string) error {
	if n, err := strconv.ParseInt(digits, 10, 64); err != nil || n > codec.MaxJSNumber || n < -codec.MaxJSNumber {
		return fmt.Errorf("field %s: %w", fd.Name(), codec.ErrJSNumber)
	}
	return nil
}
