package jsonread_test

import (
	"bytes"
	"encoding/json"
	"reflect"
	"runtime/debug"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/rocketcycle/rocketcycle/internal/base/jsonread"
)

// walk returns what package json would decode, with numbers as text.
func walk(r *jsonread.Reader) any {
	switch {
	case r.Null():
		return nil
	case r.Enter('{'):
		object := map[string]any{}
		for r.More() {
			name := string(r.Name())
			object[name] = walk(r)
		}
		return object
	case r.Enter('['):
		list := []any{}
		for r.More() {
			list = append(list, walk(r))
		}
		return list
	}
	value := r.Value()
	if text, ok := jsonread.Text(value); ok {
		return string(text)
	}
	if text := string(value); text == "true" || text == "false" {
		return text == "true"
	}
	return json.Number(value)
}

func FuzzReaderAgreesWithPackageJSON(f *testing.F) {
	for _, text := range []string{
		``, ` `, `1`, `1 2`, `{}`, `{} x`, `{}{}`, "{}\u00a0", `[}`, `{]`, `]`, `[1,]`, `{"a":}`, `{"a"}`, `{1:2}`, `{"a":1,}`, `[nul]`,
		` { "a" : [ 1.5e3 , null , true , "\"}," ] , "\u0061" : { "" : "\ud83d\ude00" } } `, "\"\xff\"", `[[]`, `["a`,
		strings.Repeat("[", 11000),
	} {
		f.Add([]byte(text))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		before := bytes.Clone(data)
		r := jsonread.Open(data)
		got := walk(r)
		valid := r.Close()
		if !bytes.Equal(data, before) {
			t.Fatalf("the data has become %q", data)
		}
		var want any
		d := json.NewDecoder(bytes.NewReader(data))
		d.UseNumber()
		wantValid := json.Valid(data) && utf8.Valid(data) && d.Decode(&want) == nil
		maySplitSurrogates := bytes.Contains(bytes.ToLower(data), []byte(`\ud`))
		differs := valid != wantValid || valid && !reflect.DeepEqual(got, want)
		if valid && !wantValid || differs && !maySplitSurrogates {
			t.Errorf("got %v (%t), want %v (%t)", got, valid, want, wantValid)
		}
	})
}

func TestCloseReportsUnreadOrInvalidData(t *testing.T) {
	for text, read := range map[string]func(*jsonread.Reader){
		`1`:            func(*jsonread.Reader) {},
		`[`:            func(r *jsonread.Reader) { r.Enter('[') },
		`1 2`:          func(r *jsonread.Reader) { _, _ = r.Value(), r.Value() },
		`{"\ud800":1}`: func(r *jsonread.Reader) { walk(r) },
	} {
		r := jsonread.Open([]byte(text))
		read(r)
		if r.Close() {
			t.Errorf("%s is valid", text)
		}
	}
}

func TestValueReturnsExactlyItsText(t *testing.T) {
	for _, padding := range []int{0, 10_000} { // the values of long data are read in another way
		r := jsonread.Open([]byte(` { "a" : [ {"}" : 1} ] , "b" : "\ud83d\ude00" , "c" : "\ud83d" }` + strings.Repeat(" ", padding)))
		var values, texts []string
		for r.Enter('{'); r.More(); {
			r.Name()
			value := r.Value()
			values = append(values, string(value))
			if text, ok := jsonread.Text(value); ok {
				texts = append(texts, string(text))
			}
		}
		want := []string{`[ {"}" : 1} ]`, `"\ud83d\ude00"`, `"\ud83d"`}
		if valid := r.Close(); !valid || !reflect.DeepEqual(values, want) || !reflect.DeepEqual(texts, []string{"😀"}) {
			t.Errorf("got the values %q and the texts %q; valid is %t", values, texts, valid)
		}
	}
}

// A client chooses the depth, and the goroutine that reads its connection keeps its stack.
func TestDeepValueNeedsNoStack(t *testing.T) {
	const depth = 9000
	data := []byte(strings.Repeat(`{"":[`, depth/2) + strings.Repeat("]}", depth/2))
	defer debug.SetMaxStack(debug.SetMaxStack(128 << 10)) // exceeding it is fatal
	r := jsonread.Open(data)
	if value := r.Value(); !r.Close() || len(value) != len(data) {
		t.Errorf("got %d of %d bytes", len(value), len(data))
	}
}
