package codec

import (
	"errors"
	"reflect"
	"slices"
	"unicode/utf8"
	"unsafe"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Neighboring strings share an allocation. So do the values of optional fields, and the small messages of a list. These
// limits bound what a value that outlives its message keeps in memory.
const (
	maxSharedBytes  = 256
	maxSharedValues = 12
	sharedMessages  = 8
)

// decoding holds the options of one call of the decoder.
type decoding struct {
	// trusted skips the check for UTF-8.
	trusted        bool
	discardUnknown bool
}

// merge decodes raw into m. It never aliases raw.
func (o decoding) merge(raw []byte, m proto.Message) error {
	_, err := o.decode(raw, m)
	return err
}

// decode is like merge; see UnmarshalStored for allKnown.
func (o decoding) decode(raw []byte, m proto.Message) (allKnown bool, _ error) {
	runtime := proto.UnmarshalOptions{Merge: true, DiscardUnknown: o.discardUnknown}
	t, base := typeOf(m), valueOf(m).pointer
	if t == nil || t.layout == nil || base == nil {
		return false, runtime.Unmarshal(raw, m)
	}
	d := decoder{decoding: o, input: raw}
	valid := d.message(t.layout, base, raw, protowire.DefaultRecursionLimit)
	if valid && (!d.sawForeign || proto.CheckInitialized(m) == nil) {
		return !d.sawUnknown && !d.sawForeign, nil
	}
	// The runtime words the error. It also decides about required fields, which it does not check in every oneof.
	err := runtime.Unmarshal(raw, m.ProtoReflect().New().Interface())
	if err == nil && !valid {
		return false, errors.New("codec: the decoder has refused a valid message")
	}
	return false, err
}

// A decoder writes the fields of a message to the places that its layout names. It accepts exactly what the runtime
// accepts, with the same result, but allocates less. Its methods report false for invalid input.
//
// Every pointer to a field is cast to a type with the size and the pointers of the field's own type. The layout has
// taken both the offset and the kind from the type of the struct.
type decoder struct {
	decoding
	// sawForeign is set if the runtime has decoded a nested message, which may lack a required field.
	sawForeign bool
	sawUnknown bool
	// input is the whole encoding. copied is a copy of a part of it, which starts at the offset copiedAt.
	input    []byte
	copied   string
	copiedAt int
	// texts and numbers are unused values for optional fields.
	texts   []string
	numbers []uint64
}

// message decodes b into the struct at base. depth is the number of levels that are still allowed, including this one.
func (d *decoder) message(l *layout, base unsafe.Pointer, b []byte, depth int) bool {
	if depth <= 0 {
		return false
	}
	if l.foreign {
		d.sawForeign = true
		o := proto.UnmarshalOptions{Merge: true, AllowPartial: true, DiscardUnknown: d.discardUnknown, RecursionLimit: depth}
		return o.Unmarshal(b, reflect.NewAt(l.goType, base).Interface().(proto.Message)) == nil
	}
	for i := 0; i < len(b); {
		// Most fields are plain integers. A loop without calls keeps its variables in registers.
		f, n := l.short[b[i]], 1
		if f != nil && f.integerBytes != 0 {
			if i = l.integers(base, b, i); i == len(b) {
				break
			}
			f = l.short[b[i]]
		}
		if f == nil {
			f, n = d.tag(l, base, b[i:], depth)
			if n < 0 {
				return false
			}
		}
		i += n
		if f == nil {
			continue
		}

		// v is the value of a number, or the length of anything else, which is then b[start:i].
		var v uint64
		if uint(i) < uint(len(b)) && b[i] < 0x80 && !f.fixed {
			v, i = uint64(b[i]), i+1
		} else {
			v, n = consumeNumber(f.wire, b[i:])
			if n < 0 {
				return false
			}
			i += n
		}
		start := i
		if f.wire == protowire.BytesType {
			if v > uint64(len(b)-i) {
				return false
			}
			i += int(v)
		}

		p := unsafe.Add(base, f.offset)
		switch shape := f.shape; {
		case shape == shapeDirect:
		case shape == shapeOptionalText:
			p = take(&d.texts, f.later, p)
		case shape == shapeOptionalNumber:
			p = take(&d.numbers, f.later, p)
		case shape == shapeOneof:
			p = f.choose((*interfaceValue)(p))
		case f.kind == protoreflect.StringKind:
			p = appendText(f, (*[]string)(p), b[i:])
		case f.nested == nil:
			p = f.extend(p, 1, b[i:])
		default:
			rest, ok := d.series(f, p, b[start:i], b[i:], depth)
			if !ok {
				return false
			}
			i = len(b) - len(rest)
			continue
		}

		switch f.kind {
		case protoreflect.StringKind:
			data := b[start:i]
			if !d.trusted && !isPlain(data) && !utf8.Valid(data) {
				return false
			}
			*(*string)(p) = d.text(data, f.moreText || depth < protowire.DefaultRecursionLimit)
		case protoreflect.BytesKind:
			value, data := *(*[]byte)(p), b[start:i]
			if len(data) > cap(value) { // this is cheaper than letting append grow it
				value = make([]byte, len(data))
				copy(value, data)
			} else {
				value = append(value[:0], data...)
			}
			if value == nil && (f.shape != shapeDirect || l.mapEntry || f.fd.HasPresence()) { // nil would mean absent
				value = []byte{}
			}
			*(*[]byte)(p) = value
		case protoreflect.MessageKind:
			if !d.message(f.nested, f.nested.ensure((*unsafe.Pointer)(p)), b[start:i], depth-1) {
				return false
			}
		default:
			storeNumber(f.kind, p, v)
		}
	}
	return true
}

// integers decodes the plain integers from b[i] on, and returns the offset of the first other field. It also stops at a
// varint that is truncated or has ten bytes, which needs more checks.
func (l *layout) integers(base unsafe.Pointer, b []byte, i int) int {
	for uint(i) < uint(len(b)) {
		f := l.short[b[i]]
		if f == nil || f.integerBytes == 0 {
			break
		}
		var v uint64
		end := i + 1
		for shift := uint(0); ; shift += 7 {
			if uint(end) >= uint(len(b)) || shift >= 63 {
				return i
			}
			c := b[end]
			v, end = v|uint64(c&0x7f)<<shift, end+1
			if c < 0x80 {
				break
			}
		}
		if p := unsafe.Add(base, f.offset); f.integerBytes == 4 {
			*(*uint32)(p) = uint32(v)
		} else {
			*(*uint64)(p) = v
		}
		i = end
	}
	return i
}

// tag reads a tag, and returns its field and its length. For an unknown field or a packed list, it also decodes the
// value and includes its length, and the field is nil. The length is negative for invalid input.
func (d *decoder) tag(l *layout, base unsafe.Pointer, b []byte, depth int) (*member, int) {
	number, wire, n := protowire.ConsumeTag(b)
	if n < 0 || number > protowire.MaxValidNumber {
		return nil, -1
	}
	f := l.member(number)
	switch {
	case f == nil:
	case f.wire == wire:
		return f, n
	case f.shape == shapeList && wire == protowire.BytesType:
		data, size := protowire.ConsumeBytes(b[n:])
		if size < 0 || !f.packed(unsafe.Add(base, f.offset), data) {
			return nil, -1
		}
		return nil, n + size
	case f.shape == shapeMap && depth == 1: // the runtime counts the level before it looks at the wire type
		return nil, -1
	}
	// A field with another wire type counts as unknown.
	size := protowire.ConsumeFieldValue(number, wire, b[n:])
	if size < 0 {
		return nil, -1
	}
	d.sawUnknown = true
	if !d.discardUnknown && !l.mapEntry {
		unknown := (*[]byte)(unsafe.Add(base, l.unknown))
		*unknown = append(protowire.AppendTag(*unknown, number, wire), b[n:n+size]...)
	}
	return nil, n + size
}

// consumeNumber reads a number of a wire type, or a length prefix.
func consumeNumber(wire protowire.Type, b []byte) (uint64, int) {
	switch wire {
	case protowire.Fixed32Type:
		v, n := protowire.ConsumeFixed32(b)
		return uint64(v), n
	case protowire.Fixed64Type:
		return protowire.ConsumeFixed64(b)
	default:
		return protowire.ConsumeVarint(b)
	}
}

// sizeOf returns the size of a number in memory.
func sizeOf(kind protoreflect.Kind) int {
	switch kind {
	case protoreflect.BoolKind:
		return 1
	case protoreflect.Int32Kind, protoreflect.Sint32Kind, protoreflect.Uint32Kind, protoreflect.EnumKind,
		protoreflect.Fixed32Kind, protoreflect.Sfixed32Kind, protoreflect.FloatKind:
		return 4
	default:
		return 8
	}
}

func storeNumber(kind protoreflect.Kind, p unsafe.Pointer, v uint64) {
	switch kind {
	case protoreflect.BoolKind:
		*(*bool)(p) = v != 0
	case protoreflect.Sint32Kind:
		*(*int32)(p) = int32(protowire.DecodeZigZag(uint64(uint32(v))))
	case protoreflect.Sint64Kind:
		*(*int64)(p) = protowire.DecodeZigZag(v)
	default:
		if sizeOf(kind) == 4 {
			*(*uint32)(p) = uint32(v)
		} else {
			*(*uint64)(p) = v
		}
	}
}

// text returns a part of the input as a string. If more strings may follow, it copies them along.
func (d *decoder) text(data []byte, more bool) string {
	if len(data) == 0 { // an empty slice of the copy would keep it in memory
		return ""
	}
	start := cap(d.input) - cap(data)
	if start+len(data) > d.copiedAt+len(d.copied) {
		size := len(data)
		if more {
			size = max(size, min(maxSharedBytes, len(d.input)-start))
		}
		d.copied, d.copiedAt = string(data[:size]), start
	}
	return d.copied[start-d.copiedAt:][:len(data)]
}

// take points a field to an unused value, and returns that. If there is none, it allocates up to the expected number.
func take[T any](unused *[]T, expected int, field unsafe.Pointer) unsafe.Pointer {
	if len(*unused) == 0 {
		*unused = make([]T, min(expected, maxSharedValues))
	}
	last := len(*unused) - 1
	value := &(*unused)[last]
	*unused, *(**T)(field) = (*unused)[:last], value
	return unsafe.Pointer(value)
}

// ensure returns the struct to which a field points, after allocating it if the field is nil.
func (l *layout) ensure(field *unsafe.Pointer) unsafe.Pointer {
	if *field == nil {
		*field = allocate(l.goType)
	}
	return *field
}

// choose makes f the member of a oneof that is set, and returns its value, which is the wrapper's only field.
func (f *member) choose(oneof *interfaceValue) unsafe.Pointer {
	if oneof.typ != f.choice || oneof.pointer == nil {
		*oneof = interfaceValue{f.choice, allocate(f.goType)}
	}
	return oneof.pointer
}

// appendText makes room for one more string in a list, and returns its place. rest is the input that follows it.
func appendText(f *member, list *[]string, rest []byte) unsafe.Pointer {
	n := len(*list)
	if n == cap(*list) {
		count, _ := f.count(rest)
		*list = slices.Grow(*list, 1+count)
	}
	*list = (*list)[:n+1]
	return unsafe.Pointer(&(*list)[n])
}

// extend appends n > 0 zero values to a list of anything but strings, and returns the first. rest is the input that follows them.
func (f *member) extend(list unsafe.Pointer, n int, rest []byte) unsafe.Pointer {
	switch {
	case f.kind == protoreflect.BytesKind:
		return extend[[]byte](f, list, n, rest)
	case f.kind == protoreflect.MessageKind:
		return extend[unsafe.Pointer](f, list, n, rest)
	case sizeOf(f.kind) == 1:
		return extend[bool](f, list, n, nil)
	case sizeOf(f.kind) == 4:
		return extend[uint32](f, list, n, nil)
	default:
		return extend[uint64](f, list, n, nil)
	}
}

func extend[T any](f *member, list unsafe.Pointer, n int, rest []byte) unsafe.Pointer {
	values := *(*[]T)(list)
	start := len(values)
	if start+n > cap(values) {
		count, _ := f.count(rest)
		values = slices.Grow(values, n+count)
	}
	values = values[:start+n]
	clear(values[start:]) // a reused list has old values beyond its length, and Grow copies them
	*(*[]T)(list) = values
	return unsafe.Pointer(&values[start])
}

// next returns the value at the start of b, if it belongs to f, whose values must have a length prefix.
func (f *member) next(b []byte) (data, rest []byte, ok bool) {
	if len(b) >= 2 && b[0]|b[1] < 0x80 && uint64(b[0]) == f.tag && 2+int(b[1]) <= len(b) {
		return b[2 : 2+b[1]], b[2+b[1]:], true
	}
	tag, n := protowire.ConsumeVarint(b)
	if n < 0 || tag != f.tag {
		return nil, b, false
	}
	data, size := protowire.ConsumeBytes(b[n:])
	if size < 0 {
		return nil, b, false
	}
	return data, b[n+size:], true
}

// count returns the number of times that next would succeed, and the bytes of those values.
func (f *member) count(b []byte) (n, size int) {
	for data, b, ok := f.next(b); ok; data, b, ok = f.next(b) {
		n, size = n+1, size+len(data)
	}
	return n, size
}

// packed appends the numbers in b to a list.
func (f *member) packed(list unsafe.Pointer, b []byte) bool {
	size := sizeOf(f.kind)
	count := len(b) / size
	if f.wire == protowire.VarintType {
		count = 0
		for _, c := range b {
			count += int(^c >> 7) // only the last byte of a varint lacks the high bit
		}
	}
	if count == 0 {
		return len(b) == 0
	}
	first := f.extend(list, count, nil)
	for i := range count {
		v, n := consumeNumber(f.wire, b)
		if n < 0 {
			return false
		}
		storeNumber(f.kind, unsafe.Add(first, i*size), v)
		b = b[n:]
	}
	return len(b) == 0
}

// series decodes a list's message or a map's entry, which is in data, and all the others at the start of rest. It returns
// the input after them.
func (d *decoder) series(f *member, field unsafe.Pointer, data, rest []byte, depth int) ([]byte, bool) {
	if f.shape == shapeMap {
		return d.entries(f, field, data, rest, depth)
	}
	count, size := f.count(rest)
	elements := unsafe.Slice((*unsafe.Pointer)(f.extend(field, 1+count, nil)), 1+count)
	if len(data)+size <= len(elements)*maxSharedBytes/sharedMessages {
		for group := range slices.Chunk(elements[:len(elements)/sharedMessages*sharedMessages], sharedMessages) {
			array := allocate(f.goType)
			for i := range group {
				group[i] = unsafe.Add(array, uintptr(i)*f.nested.size)
			}
		}
	}
	for i := range elements {
		if i > 0 {
			data, rest, _ = f.next(rest)
		}
		if !d.message(f.nested, f.nested.ensure(&elements[i]), data, depth-1) {
			return nil, false
		}
	}
	return rest, true
}

// maxMapHint bounds the room that a map gets in advance, because the entries may all have the same key.
const maxMapHint = 1024

// entries is series for a map.
func (d *decoder) entries(f *member, field unsafe.Pointer, data, rest []byte, depth int) ([]byte, bool) {
	m := reflect.NewAt(f.goType, field).Elem()
	if m.IsNil() {
		count, _ := f.count(rest)
		m.Set(reflect.MakeMapWithSize(f.goType, min(1+count, maxMapHint)))
	}
	entry := reflect.New(f.nested.goType)
	base, key, value := entry.UnsafePointer(), entry.Elem().Field(0), entry.Elem().Field(1)
	for more := true; more; data, rest, more = f.next(rest) {
		if !d.message(f.nested, base, data, depth-1) {
			return nil, false
		}
		if value.Kind() == reflect.Pointer && value.IsNil() { // an entry without a value has an empty message
			value.Set(reflect.New(value.Type().Elem()))
		}
		m.SetMapIndex(key, value)
		entry.Elem().SetZero()
	}
	return rest, true
}
