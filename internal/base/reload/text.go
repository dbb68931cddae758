package reload

import (
	"bytes"
	"os"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Text undoes what programs on Windows, and Git with core.autocrlf, do to a text file. It converts a file with a byte
// order mark to plain UTF-8, and CRLF to LF. Other bytes stay as they are, so that a parser can refuse invalid UTF-8.
func Text(data []byte) []byte {
	text, _, _ := transform.Bytes(unicode.BOMOverride(transform.Nop), data) // neither decoder reports errors
	return bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n"))
}

// ReadText returns the Text of a file. Use it for every file that a person may have edited.
func ReadText(path string) ([]byte, error) {
	data, err := os.ReadFile(path)
	return Text(data), err
}
