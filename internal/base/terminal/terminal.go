// Package terminal safely prints untrusted text, such as keys, reasons, names and errors. Such text
// must not be able to add lines to the output or send control sequences to the terminal. Only the
// format string may contain newlines and tabs; arguments are escaped:
//
//	terminal.Fprintf(w, "paused: %s, by %s\n", what, author)
//
// Commands must write all output through this package.
package terminal

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf16"
)

// Fprintf is fmt.Fprintf, except that every argument is escaped as Escape does.
func Fprintf(w io.Writer, format string, args ...any) (int, error) {
	safe := make([]any, len(args))
	for i, a := range args {
		switch a.(type) {
		case int, int32, int64, uint32, uint64, float64, bool: // pass these through unwrapped, so that an integer can serve as a * width
			safe[i] = a
		default:
			safe[i] = escaped{a}
		}
	}
	return fmt.Fprintf(w, format, safe...)
}

// escaped wraps a value so that its formatted text is escaped, whatever the verb.
type escaped struct{ value any }

// Format implements fmt.Formatter.
func (e escaped) Format(s fmt.State, verb rune) {
	_, _ = io.WriteString(s, Escape(fmt.Sprintf(fmt.FormatString(s, verb), e.value)))
}

// Escape returns s as a single line, with unprintable characters replaced by Go escape sequences.
func Escape(s string) string {
	var b strings.Builder
	for _, r := range strings.ToValidUTF8(s, "\uFFFD") {
		if unicode.IsPrint(r) {
			b.WriteRune(r)
		} else {
			b.WriteString(strings.Trim(strconv.QuoteRune(r), "'"))
		}
	}
	return b.String()
}

// Lines escapes each line of text but keeps the line breaks, which must come from a trusted source.
func Lines(text string) string {
	lines := strings.Split(text, "\n")
	for i, l := range lines {
		bare := strings.TrimLeft(l, " \t")
		lines[i] = strings.ReplaceAll(l[:len(l)-len(bare)], "\t", "  ") + Escape(bare)
	}
	return strings.Join(lines, "\n")
}

// JSON escapes all unprintable characters in a JSON document. JSON itself requires escaping only
// those below U+0020.
func JSON(document []byte) []byte {
	var b bytes.Buffer
	for _, r := range string(document) {
		switch {
		case unicode.IsPrint(r) || r == '\n' || r == '\t' || r == '\r': // in valid JSON, these occur only between tokens
			b.WriteRune(r)
		case r > 0xffff:
			high, low := utf16.EncodeRune(r)
			_, _ = fmt.Fprintf(&b, `\u%04x\u%04x`, high, low)
		default:
			_, _ = fmt.Fprintf(&b, `\u%04x`, r)
		}
	}
	return b.Bytes()
}

// WriteJSON writes a value as a line of JSON.
func WriteJSON(w io.Writer, v any) error {
	raw, err := json.Marshal(v)
	if err != nil {
		return err
	}
	_, err = w.Write(append(JSON(raw), '\n'))
	return err
}
