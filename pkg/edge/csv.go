package edge

import (
	"encoding/csv"
	"io"
	"net/http"
	"regexp"
	"strings"
)

// CSVWriter writes a response that is safe to open in a spreadsheet. Text that would run as a formula, such as =1+1,
// gets an apostrophe before it; a number such as -5 does not. A byte order mark tells Excel that the file is UTF-8.
type CSVWriter struct {
	w       io.Writer
	records *csv.Writer
	begun   bool
}

// NewCSVWriter sets the response's Content-Type. It writes nothing, so WriteError can still send a status.
func NewCSVWriter(w http.ResponseWriter) *CSVWriter {
	w.Header().Set("Content-Type", "text/csv; charset=utf-8")
	return &CSVWriter{w: w, records: csv.NewWriter(w)}
}

// WriteAll sends rows. Call it once for each page of a large file.
func (c *CSVWriter) WriteAll(rows [][]string) error {
	if !c.begun {
		c.begun = true
		if _, err := io.WriteString(c.w, "\uFEFF"); err != nil {
			return err
		}
	}
	var cells []string
	for _, row := range rows {
		cells = cells[:0]
		for _, cell := range row {
			cells = append(cells, asText(cell))
		}
		if err := c.records.Write(cells); err != nil {
			return err
		}
	}
	c.records.Flush()
	return c.records.Error()
}

const formulaSigns = "=+-@＝＋－＠"

var (
	// formula also matches within a cell. A spreadsheet that expects semicolons or tabs ignores our quotes, and begins a
	// cell after each of those and after a line break.
	formula     = regexp.MustCompile(`(^|[;\t\r\n])([ "]*[=+\-@＝＋－＠])`)
	plainNumber = regexp.MustCompile(`^-\d+(\.\d+)?([eE][+-]?\d+)?$`)
)

func asText(cell string) string {
	if !strings.ContainsAny(cell, formulaSigns) || plainNumber.MatchString(cell) {
		return cell
	}
	return formula.ReplaceAllString(cell, "$1'$2")
}
