package reload

import (
	"bytes"
	"fmt"
	"os"
)

// Text undoes what editors on Windows, and Git with core.autocrlf, do to a text file. It removes a byte order mark, and
// converts CRLF to LF.
func Text(data []byte) []byte {
	return bytes.ReplaceAll(bytes.TrimPrefix(data, []byte("\uFEFF")), []byte("\r\n"), []byte("\n"))
}

// ReadText returns the Text of a file. Use it for every file that a person may have edited.
func ReadText(path string) ([]byte, error) {
	data, err := os.ReadFile(path)
	// Windows PowerShell writes UTF-16 when it redirects output. As a password, those bytes would merely be wrong.
	if bytes.HasPrefix(data, []byte("\xff\xfe")) || bytes.HasPrefix(data, []byte("\xfe\xff")) {
		return nil, fmt.Errorf("%s is encoded in UTF-16; save it as UTF-8", path)
	}
	return Text(data), err
}
