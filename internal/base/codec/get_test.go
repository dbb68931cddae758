package codec_test

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
)

func TestAccessorsMatchReflection(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for _, typ := range []proto.Message{&shapes{}, &sample{}, &flat{}} {
		md := typ.ProtoReflect().Descriptor()
		for _, mt := range []protoreflect.MessageType{typ.ProtoReflect().Type(), dynamicpb.NewMessageType(md)} {
			for range 50 {
				a, b := mt.New().Interface(), mt.New().Interface()
				if proto.Unmarshal(randomFields(random, md, 0), a) != nil || proto.Unmarshal(randomFields(random, md, 0), b) != nil {
					continue
				}
				for i := range md.Fields().Len() {
					compareAccessor(t, md.Fields().Get(i), a, b)
					compareAccessor(t, md.Fields().Get(i), a, mt.Zero().Interface())
				}
			}
		}
	}
}

// compareAccessor reads a field of src, and copies it to a clone of dst.
func compareAccessor(t *testing.T, fd protoreflect.FieldDescriptor, dst, src proto.Message) {
	accessor := codec.AccessorOf(fd)
	want, wantHas := src.ProtoReflect().Get(fd), src.ProtoReflect().Has(fd)
	if got, has := accessor.Get(src); has != wantHas || !got.Equal(want) {
		t.Fatalf("%s is %v, %t; want %v, %t", fd.FullName(), got, has, want, wantHas)
	}
	if fd.Kind() == protoreflect.StringKind && !fd.IsList() {
		if got, has := accessor.Text(src); has != wantHas || got != want.String() {
			t.Fatalf("the text of %s is %q, %t; want %v, %t", fd.FullName(), got, has, want, wantHas)
		}
	}
	if text := accessor.PeekText(src); text != "" && text != want.String() {
		t.Fatalf("a peek at %s gives %q, want %v", fd.FullName(), text, want)
	}
	if stamp := accessor.PeekTimestamp(src); stamp != nil && stamp != want.Message().Interface() {
		t.Fatalf("a peek at %s gives %v, want %v", fd.FullName(), stamp, want)
	}
	copied, reflected := proto.Clone(dst), proto.Clone(dst)
	codec.CopyField(copied, src, fd)
	if wantHas {
		reflected.ProtoReflect().Set(fd, want)
	} else {
		reflected.ProtoReflect().Clear(fd)
	}
	if !bytes.Equal(deterministic(t, copied), deterministic(t, reflected)) {
		t.Fatalf("a copy of %s gives %v, want %v", fd.FullName(), copied, reflected)
	}
}
