package apijson

import (
	"encoding/json"
	"sync"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
)

const anyName = "google.protobuf.Any"

// layout says how the JSON of a message type differs from what protojson writes. It is immutable.
type layout struct {
	members map[string]member // by .proto name
	// differs is true if the type, or one within it, has a renamed field, a JS_NUMBER or an Any.
	differs bool
	// hasNumbers is true if the type, or one within it, has a JS_NUMBER.
	hasNumbers bool
}

type member struct {
	field    protoreflect.FieldDescriptor
	key      []byte // the name in quotes
	isNumber bool
}

// layouts caches the results of layoutOf.
var layouts sync.Map // protoreflect.MessageDescriptor to *layout

func layoutOf(md protoreflect.MessageDescriptor) *layout {
	if known, ok := layouts.Load(md); ok {
		return known.(*layout)
	}
	l := &layout{members: map[string]member{}}
	for i := range md.Fields().Len() {
		fd := md.Fields().Get(i)
		key, _ := json.Marshal(Name(fd)) // cannot fail for a string
		l.members[fd.TextName()] = member{fd, key, codec.IsJSNumber(fd)}
	}
	l.inspect(md, map[protoreflect.FullName]bool{})
	layouts.Store(md, l)
	return l
}

// inspect sets the flags of l for md and the types within it, which can be recursive.
func (l *layout) inspect(md protoreflect.MessageDescriptor, seen map[protoreflect.FullName]bool) {
	if md == nil || seen[md.FullName()] {
		return
	}
	seen[md.FullName()] = true
	for i := range md.Fields().Len() {
		fd := md.Fields().Get(i)
		l.hasNumbers = l.hasNumbers || codec.IsJSNumber(fd)
		l.differs = l.differs || l.hasNumbers || Name(fd) != fd.TextName() || md.FullName() == anyName
		l.inspect(fd.Message(), seen)
	}
}
