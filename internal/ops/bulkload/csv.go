package bulkload

import (
	"bytes"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf8"
)

const (
	// delimiters are tried in this order.
	delimiters = ",;\t|"
	// The header is searched for in this many lines.
	headerLines = 50
)

var (
	errEncoding = errors.New(`the text is not in UTF-8; save the file as "CSV UTF-8", or convert it with iconv`)
	errQuote    = errors.New("a cell begins with a quote, but does not end with one; " +
		`put all of it in quotes, and write "" for a quote within`)
)

// header is the line of a CSV file that names the fields.
type header struct {
	// line is its number, and offset its position in the file.
	line, offset int
	delimiter    rune
	names        []string
	// padded is true if the file has spaces around its delimiters, which then belong to no cell.
	padded bool
	// width is the number of cells that all rows have, or 0 if they differ. It exceeds the header's if each ends with a
	// delimiter. If only some did, a delimiter within a cell could have pushed an empty cell out.
	width int
	// quotesAll is true if the file has quotes even where it needs none. Otherwise, as in PostgreSQL's files, they tell
	// an empty text from a missing one.
	quotesAll bool
}

// newRecords returns a reader that accepts a quote within a cell, as in 24" monitor; see checkQuotes.
func (h header) newRecords(text []byte) *csv.Reader {
	records := csv.NewReader(bytes.NewReader(text))
	records.Comma = h.delimiter
	records.LazyQuotes = true
	records.FieldsPerRecord = -1
	records.TrimLeadingSpace = h.padded && h.delimiter != '\t' // it would skip empty cells
	return records
}

// split returns the cells of a single line.
func (h header) split(line []byte) []string {
	cells, _ := h.newRecords(line).Read() // only an empty line is an error
	return cells
}

// findHeader returns the first of the lines that name the most fields. Titles and notes may precede it.
func (r *reader) findHeader(text []byte) (best header, _ error) {
	most := 0
	candidate := header{line: 1, padded: true}
	for line := range bytes.Lines(text) {
		for _, delimiter := range delimiters {
			candidate.delimiter = delimiter
			names := candidate.split(line)
			known := 0
			for _, name := range names {
				if _, err := r.column(name, true); err == nil {
					known++
				}
			}
			if known > most {
				best, most = candidate, known
				best.names = names
			}
		}
		candidate.line++
		candidate.offset += len(line)
		if candidate.line > headerLines || most > 1 && most == filled(best.names) {
			break
		}
	}
	if most == 0 {
		if !utf8.Valid(text) || bytes.IndexByte(text, 0) >= 0 {
			return best, errEncoding
		}
		return best, fmt.Errorf("no line names a field of %s; begin the file with a header, such as %q", r.message.Name(), r.sampleHeader())
	}
	line, _, _ := bytes.Cut(text[best.offset:], []byte("\n"))
	best.padded = bytes.Contains(line, []byte(string(best.delimiter)+" ")) || bytes.Contains(line, []byte(" "+string(best.delimiter)))
	return best, best.checkTitle(text)
}

func (r *reader) sampleHeader() string {
	var names []string
	for i := range r.message.Fields().Len() {
		names = append(names, r.message.Fields().Get(i).TextName())
	}
	return strings.Join(names, ",")
}

// checkTitle returns an error if a line above the header looks like a row, as it does after sorting a whole sheet. That is
// one that fills most columns, or as many as one of the rows below it.
func (h header) checkTitle(text []byte) error {
	enough := filled(h.names)/2 + 1
	records := h.newRecords(text[h.offset:])
	for range headerLines {
		if cells, _ := records.Read(); filled(cells) > 0 { // it has none at the end
			enough = min(enough, filled(cells))
		}
	}
	if filled(h.names) > 1 { // a single cell is a title, unless no row can have more
		enough = max(enough, 2)
	}
	number := 0
	for line := range bytes.Lines(text[:h.offset]) {
		number++
		cells := h.split(line)
		if len(cells) == len(h.names) && filled(cells) >= enough {
			return fmt.Errorf("line %d looks like a row, but is above the header on line %d; move it down, or remove it", number, h.line)
		}
	}
	return nil
}

func isBlank(cell string) bool { return strings.TrimSpace(cell) == "" }

func filled(cells []string) (n int) {
	for _, cell := range cells {
		if !isBlank(cell) {
			n++
		}
	}
	return n
}

func (r *reader) readCSV(text []byte) error {
	if len(bytes.TrimSpace(text)) == 0 {
		return nil
	}
	h, err := r.findHeader(text)
	if err != nil {
		return err
	}
	columns, err := r.columns(h.names)
	if err != nil {
		return fmt.Errorf("line %d, the header: %w", h.line, err)
	}
	keyAt := slices.IndexFunc(columns, func(c *column) bool { return c != nil && c.isKey })
	if keyAt < 0 {
		return fmt.Errorf("line %d, the header: the key is missing; add the column %s", h.line, r.key.field.Name())
	}
	columns = withoutEmptyEnd(columns)
	text = text[h.offset:]
	h.width = h.commonWidth(text)
	records := h.newRecords(text)
	records.ReuseRecord = true
	for first := true; ; first = false {
		start := records.InputOffset()
		cells, err := records.Read()
		if errors.Is(err, io.EOF) {
			return r.cells.marks.check(h.delimiter)
		} else if err != nil {
			return err
		}
		line, _ := records.FieldPos(0)
		r.cells.line = h.line - 1 + line
		raw := text[start:records.InputOffset()]
		if first {
			quoted, err := h.checkQuotes(raw, cells)
			if err != nil {
				return fmt.Errorf("line %d, the header: %w", h.line, err)
			}
			h.quotesAll = slices.Contains(quoted, keyAt)
		}
		if first || filled(cells) == 0 {
			continue
		}
		if again := r.headerIn(cells, h.names[keyAt]); again != nil && (filled(cells) > 1 || len(columns) == 1) {
			if len(columns) > 1 && slices.EqualFunc(again, columns, (*column).equal) {
				continue
			}
			return fmt.Errorf("line %d looks like another header; load each table from a file of its own, "+
				"or from JSON if this is a row", r.cells.line)
		}
		d := r.newDraft()
		err = h.readRecord(d, columns, raw, cells)
		if err == nil && isTotal(cells) && filled(h.split(text[records.InputOffset():])) == 0 {
			err = errors.New("this looks like a row of totals; remove it, or move it up if it is an instance")
		}
		if err := r.add(r.cells.line, d, err); err != nil {
			return err
		}
	}
}

// commonWidth returns header.width for the rows after the header. It reads on only while they are wider than that.
func (h header) commonWidth(text []byte) (width int) {
	records := h.newRecords(text)
	_, _ = records.Read() // the header
	for {
		cells, err := records.Read()
		switch {
		case err != nil:
			return width
		case filled(cells) == 0:
		case len(cells) <= len(h.names), width != 0 && len(cells) != width:
			return 0
		default:
			width = len(cells)
		}
	}
}

func withoutEmptyEnd(columns []*column) []*column {
	for columns[len(columns)-1] == nil {
		columns = columns[:len(columns)-1]
	}
	return columns
}

// headerIn returns the columns that cells name, as they do in files that were joined, or nil for a row. keyName is the
// name of a column of the key, which rules out nearly all rows at little cost.
func (r *reader) headerIn(cells []string, keyName string) []*column {
	isKey := func(cell string) bool {
		return strings.EqualFold(strings.TrimSpace(strings.TrimPrefix(cell, "\uFEFF")), strings.TrimSpace(keyName))
	}
	if !slices.ContainsFunc(cells, isKey) {
		return nil
	}
	columns, err := r.columns(cells)
	if err != nil {
		return nil
	}
	return withoutEmptyEnd(columns)
}

func isTotal(cells []string) bool {
	label := strings.TrimSuffix(cells[0], ":")
	return len(cells) > 1 && slices.Contains([]string{"Total", "TOTAL", "Totals", "Sum", "Grand Total", "Grand total"}, label)
}

// readRecord reads a record, whose text is raw, unless it may not have been split as its author intended.
func (h header) readRecord(d draft, columns []*column, raw []byte, cells []string) error {
	if !utf8.Valid(raw) {
		return errEncoding
	}
	quoted, err := h.checkQuotes(raw, cells)
	if err != nil {
		return err
	}
	if err := h.checkWidth(cells, len(columns)); err != nil {
		return err
	}
	return h.readCells(d, columns, cells, quoted)
}

func (h header) checkWidth(cells []string, columns int) error {
	switch {
	case len(cells) < columns:
		return fmt.Errorf("the row has %d of the header's %d cells; add a %q for each empty one, or remove the line",
			len(cells), columns, h.delimiter)
	case filled(cells[columns:]) > 0, len(cells) > len(h.names) && len(cells) != h.width:
		return fmt.Errorf("the row has %d cells, but the header names %d; put a cell that contains %q in quotes, or name the column",
			len(cells), columns, h.delimiter)
	}
	return nil
}

// checkQuotes returns the positions of the cells that begin with a quote, or an error if one is not properly quoted. With
// LazyQuotes, that would silently swallow the cells and rows after it.
func (h header) checkQuotes(record []byte, cells []string) (quoted []int, _ error) {
	if bytes.IndexByte(record, '"') < 0 {
		return nil, nil
	}
	raw := strings.TrimLeft(string(record), "\n")
	for i, cell := range cells {
		if h.padded && h.delimiter != '\t' {
			raw = strings.TrimSpace(raw)
			if !strings.HasPrefix(raw, `"`) {
				cell = strings.TrimSpace(cell)
			}
		}
		if strings.HasPrefix(raw, `"`) {
			cell = `"` + strings.ReplaceAll(cell, `"`, `""`) + `"`
			quoted = append(quoted, i)
		}
		rest, ok := strings.CutPrefix(raw, cell)
		if !ok {
			return nil, errQuote
		}
		_, raw, _ = strings.Cut(rest, string(h.delimiter))
	}
	return quoted, nil
}

func (h header) readCells(d draft, columns []*column, cells []string, quoted []int) error {
	for i, c := range columns {
		text := cells[i]
		if h.padded {
			text = strings.TrimSpace(text)
		}
		switch {
		case c == nil && isBlank(text):
			continue
		case c == nil:
			return fmt.Errorf("column %d has the value %.60q, but no name; name it in the header, or remove it", i+1, text)
		case text == "" && (h.quotesAll || !c.field.HasPresence() || !slices.Contains(quoted, i)):
			continue
		}
		value, err := c.parse(d, text, false)
		if err != nil {
			return c.blame(text, err)
		}
		if err := c.set(d, value); err != nil {
			return err
		}
	}
	return nil
}
