package pgtype

import (
	"crypto/sha256"
	"encoding/hex"
	"reflect"
	"strconv"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/keypart"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
)

// A cell holds a result of IndexField.canonical, or NULL, which is the zero cell. Most indexes use only text and
// integers. These have fields of their own, because putting them into an interface would allocate.
type cell struct {
	isText, isInteger bool
	text              string
	integer           int64
	other             any
}

// readCells appends the values of an instance's fields to cells.
func readCells(cells []cell, m proto.Message, fields []IndexField) []cell {
	var buffer keypart.Buffer
	var parts []string
	for i := range fields {
		var c cell
		switch f := &fields[i]; {
		case f.Parts > 1:
			if parts == nil {
				key, _ := f.accessor.Text(m)
				parts, _ = keypart.Split(buffer[:], key, f.Parts) // Fit rejects a malformed key
			}
			if parts != nil {
				c = textCell(f, parts[f.Part])
			}
		case len(f.Parents) > 0:
			c.other = f.readNested(m.ProtoReflect())
		default:
			c = fieldCell(f, m)
		}
		cells = append(cells, c)
	}
	return cells
}

// fieldCell returns the value of a whole top-level field.
func fieldCell(f *IndexField, m proto.Message) cell {
	switch v, has := f.accessor.Get(m); {
	case f.Nullable && !has:
		return cell{}
	case f.kind == protoreflect.StringKind:
		return textCell(f, v.String())
	case f.kind == protoreflect.Int32Kind, f.kind == protoreflect.Int64Kind:
		return cell{isInteger: true, integer: v.Int()}
	default:
		return cell{other: f.canonical(v.Interface())}
	}
}

// textCell returns the result of f.parse.
func textCell(f *IndexField, text string) cell {
	if f.domain == domainText {
		return cell{isText: true, text: text}
	}
	if f.domain == domainInteger {
		if n, ok := keypart.Natural(text); ok {
			return cell{isInteger: true, integer: n}
		}
	}
	return cell{other: f.parse(text)}
}

// argumentCell returns the value of an argument of SecondaryIndex.ValueOf.
func argumentCell(f *IndexField, argument any) cell {
	if text, ok := argument.(string); ok {
		return textCell(f, text)
	}
	switch v := reflect.ValueOf(argument); {
	case !v.IsValid(), (v.Kind() == reflect.Pointer || v.Kind() == reflect.Slice && f.Nullable) && v.IsNil():
		return cell{}
	case v.Kind() == reflect.Pointer && v.Elem().Kind() != reflect.Struct:
		return cell{other: f.canonical(v.Elem().Interface())}
	}
	return cell{other: f.canonical(argument)}
}

// readNested returns the canonical value of a nested field. A field without presence is zero, not NULL, if the messages
// around it are set.
func (f IndexField) readNested(r protoreflect.Message) any {
	for _, fd := range f.Parents {
		if !r.Has(fd) {
			return nil
		}
		r = r.Get(fd).Message()
	}
	if f.Field.HasPresence() && !r.Has(f.Field) {
		return nil
	}
	return f.canonical(r.Get(f.Field).Interface())
}

// appendSortKey is f.appendSortKey for the cell's value.
func (c *cell) appendSortKey(key []byte, f *IndexField) []byte {
	switch {
	case c.isText:
		return f.appendSortKey(key, c.text)
	case c.isInteger:
		return f.appendSortKey(key, c.integer)
	}
	return f.appendSortKey(key, c.other)
}

// appendListPart appends the cell's part of a listKey.
func (c *cell) appendListPart(key []byte) []byte {
	text := c.text
	switch {
	case c.isInteger:
		return strconv.AppendInt(key, c.integer, 10)
	case c.other != nil:
		text = textOf(c.other)
	case !c.isText:
		return append(key, "%null"...)
	}
	if text == "" { // an instance's key cannot be empty, and Value returns "" for an instance that is in no list
		return append(key, "%empty"...)
	}
	return keypart.Append(key, text)
}

// listKey joins values into a valid key. The markers that begin with % cannot collide with text, in which that character
// is escaped.
func listKey(cells []cell) string {
	if len(cells) == 0 {
		return "all"
	}
	joined := make([]byte, 0, 128)
	for i := range cells {
		if i > 0 {
			joined = append(joined, '/')
		}
		joined = cells[i].appendListPart(joined)
	}
	key := string(joined)
	// The values are too long for a key, or contain bytes that a key cannot have.
	if txnlimit.CheckKey(key) != nil {
		sum := sha256.Sum256(joined)
		return "%sha256:" + hex.EncodeToString(sum[:])
	}
	return key
}
