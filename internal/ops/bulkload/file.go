package bulkload

import (
	"bufio"
	"bytes"
	"encoding/csv"
	"errors"
	"fmt"
	"io"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
)

// maxLineBytes is the maximum length of a line of JSON. It leaves room for the largest instance.
const maxLineBytes = 16 << 20

// byteOrderMark begins the files of Excel and other Windows programs.
const byteOrderMark = "\uFEFF"

// File holds the instances to create. If its first character is "{", it has one JSON object on each line. Otherwise it
// is CSV, and its first line names the fields.
type File struct {
	Model   *admin.Model
	Content io.ReadSeeker
}

// row is an instance in a file.
type row struct {
	// line is the number of the line on which it begins, from 1.
	line     int
	key      string
	instance proto.Message
}

// Check reads the whole file, and returns the number of its rows. It calls bad for each row that cannot be decoded or
// repeats a key, and then returns an error.
func (f File) Check(bad func(line int, err error)) (rows int, _ error) {
	// A resumed load could not tell the second row with a key from one that it has created already.
	lines := map[string]int{}
	failures := 0
	err := f.each(func(r row, err error) error {
		if first, repeated := lines[r.key]; err == nil && repeated {
			err = fmt.Errorf("the key %q is also on line %d", r.key, first)
		}
		if err == nil {
			lines[r.key] = r.line
			return nil
		}
		bad(r.line, err)
		failures++
		if failures == maxFailures {
			return fmt.Errorf("the file has at least %d invalid rows", maxFailures)
		}
		return nil
	})
	switch {
	case err != nil:
		return 0, err
	case failures > 0:
		return 0, errors.New("the file has invalid rows")
	case len(lines) == 0:
		return 0, errors.New("the file has no rows")
	}
	return len(lines), nil
}

// each calls visit for every row, from the start of the file. A row that cannot be decoded has only its line, and comes
// with an error. each stops if visit returns an error.
func (f File) each(visit func(row, error) error) error {
	if _, err := f.Content.Seek(0, io.SeekStart); err != nil {
		return err
	}
	in := bufio.NewReader(f.Content)
	start, _ := in.Peek(in.Size()) // a short file is no error, and the next read reports any other
	if bytes.HasPrefix(start, []byte("\xff\xfe")) || bytes.HasPrefix(start, []byte("\xfe\xff")) {
		return errors.New("the file is encoded in UTF-16; save it as UTF-8")
	}
	start, marked := bytes.CutPrefix(start, []byte(byteOrderMark))
	start = bytes.TrimSpace(start)
	if bytes.HasPrefix(start, []byte("[")) {
		return errors.New("the file is a JSON array; put one object on each line instead, as \"jq -c '.[]'\" does")
	}
	read := f.eachRecord
	if bytes.HasPrefix(start, []byte("{")) {
		read = f.eachObject
	}
	if marked {
		_, _ = in.Discard(len(byteOrderMark)) // it is in the buffer
	}
	return read(in, visit)
}

func (f File) decode(line int, object []byte) (row, error) {
	instance, key, err := f.Model.Decode(object)
	return row{line, key, instance}, err
}

// eachObject is each for JSON Lines.
func (f File) eachObject(in io.Reader, visit func(row, error) error) error {
	lines := bufio.NewScanner(in)
	lines.Buffer(nil, maxLineBytes)
	line := 1
	for ; lines.Scan(); line++ {
		object := bytes.TrimSpace(lines.Bytes())
		if len(object) == 0 {
			continue
		}
		if err := visit(f.decode(line, object)); err != nil {
			return err
		}
	}
	if err := lines.Err(); err != nil {
		return fmt.Errorf("line %d: %w", line, err)
	}
	return nil
}

// eachRecord is each for CSV.
func (f File) eachRecord(in io.Reader, visit func(row, error) error) error {
	records := csv.NewReader(in)
	records.ReuseRecord = true
	header, err := records.Read()
	if errors.Is(err, io.EOF) {
		return nil
	} else if err != nil {
		return err
	}
	columns, err := f.Model.Columns(header)
	if err != nil {
		return fmt.Errorf("the header: %w", err)
	}
	for {
		texts, err := records.Read()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if syntax, ok := errors.AsType[*csv.ParseError](err); ok {
			if err := visit(row{line: syntax.StartLine}, syntax.Err); err != nil {
				return err
			}
			continue
		} else if err != nil {
			return err
		}
		r := row{}
		r.line, _ = records.FieldPos(0)
		object, err := admin.Object(columns, texts, false)
		if err == nil {
			r, err = f.decode(r.line, object)
		}
		if err := visit(r, err); err != nil {
			return err
		}
	}
}
