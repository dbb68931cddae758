package cli

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
)

// fill sets every string in v to text, and gives every list one element.
func fill(v reflect.Value, text string, depth int) {
	switch v.Kind() { //nolint:exhaustive // other kinds have no text
	case reflect.String:
		v.SetString(text)
	case reflect.Int, reflect.Int32, reflect.Int64:
		v.SetInt(1)
	case reflect.Uint32, reflect.Uint64:
		v.SetUint(1)
	case reflect.Interface:
		if v.NumMethod() == 0 {
			v.Set(reflect.ValueOf(map[string]any{"text": text}))
		}
	case reflect.Pointer:
		if v.Type() == reflect.TypeFor[*structpb.Value]() {
			v.Set(reflect.ValueOf(structpb.NewStringValue(text)))
		} else if depth < 8 {
			v.Set(reflect.New(v.Type().Elem()))
			fill(v.Elem(), text, depth+1)
		}
	case reflect.Slice:
		if depth < 8 && v.Type().Elem().Kind() != reflect.Uint8 {
			v.Set(reflect.MakeSlice(v.Type(), 1, 1))
			fill(v.Index(0), text, depth+1)
		}
	case reflect.Struct:
		if _, ok := v.Interface().(time.Time); ok {
			return
		}
		for i := range v.NumField() {
			if v.Type().Field(i).IsExported() {
				fill(v.Field(i), text, depth+1)
			}
		}
	}
}

func filled[T any](text string) T {
	var v T
	fill(reflect.ValueOf(&v).Elem(), text, 0)
	return v
}

// User-supplied keys, reasons and names cannot add lines or columns to the output, or control the
// terminal.
func TestOutputCannotBeForged(t *testing.T) {
	shows := map[string]func(io.Writer, string){
		"config show": func(w io.Writer, s string) { _ = printSets(w, filled[[]configSet](s)) },
	}
	for _, o := range adminCommands() {
		shows[o.use+" "+o.mode] = func(w io.Writer, s string) {
			m := edgecmd.NewMessage(o.descriptor().Output())
			fill(reflect.ValueOf(m).Elem(), s, 0)
			if o.text != nil {
				o.text(w, m)
			} else {
				writeTable(w, m, o.table, o.empty)
			}
		}
	}
	for name, show := range shows {
		t.Run(name, func(t *testing.T) {
			var honest, forged strings.Builder
			show(&honest, "word")
			const text = "word\n2026-01-01 forged line\tforged column\x1b[2J\u009b\u202e\r"
			show(&forged, text)
			if !strings.Contains(honest.String(), "word") {
				t.Fatalf("nothing from outside is shown: %q", honest.String())
			}
			if strings.Count(forged.String(), "\n") != strings.Count(honest.String(), "\n") ||
				strings.Count(forged.String(), "\t") != strings.Count(honest.String(), "\t") {
				t.Errorf("lines or columns were added:\n%s\ninstead of\n%s", forged.String(), honest.String())
			}
			if strings.ContainsAny(forged.String(), "\x1b\u009b\u202e\r") {
				t.Errorf("the output contains control characters: %q", forged.String())
			}
		})
	}
}

// All commands write their output through package terminal, which escapes it.
func TestCommandsWriteThroughTerminal(t *testing.T) {
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	more, err := filepath.Glob("*/*.go")
	if err != nil || len(more) == 0 {
		t.Fatal(err)
	}
	set := token.NewFileSet()
	for _, name := range slices.Concat(files, more, []string{"../tool/devloop/loop.go"}) {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		file, err := parser.ParseFile(set, name, text, 0)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(file, func(n ast.Node) bool {
			s, ok := n.(*ast.SelectorExpr)
			if !ok {
				return true
			}
			if x, ok := s.X.(*ast.Ident); ok &&
				(x.Name == "fmt" && (strings.HasPrefix(s.Sel.Name, "Print") || strings.HasPrefix(s.Sel.Name, "Fprint")) ||
					x.Name == "json" && s.Sel.Name == "NewEncoder") {
				t.Errorf("%v: %s.%s does not escape what comes from outside; use package terminal",
					set.Position(s.Pos()), x.Name, s.Sel.Name)
			}
			return true
		})
	}
}
