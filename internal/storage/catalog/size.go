package catalog

import (
	"regexp"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// growth is the largest factor by which changing the case of a text, casting a value to text or splitting a text into
	// trigrams increases its size.
	growth = 3
	// maxDocumentBytes limits the input of to_tsvector. Its result may have 1 MiB, and can be several times as large as the
	// input, because it has positions and lists the parts of compound words too.
	maxDocumentBytes = 128 << 10
)

var (
	// constant matches a string constant with its cast. The group is the content of a constant that is text.
	constant = regexp.MustCompile(`'((?:[^']|'')*)'::(?:text\b|character varying|bpchar)|'(?:[^']|'')*'(?:` + castPattern + `)?`)
	// digest matches the calls whose result is small, whatever their argument.
	digest = regexp.MustCompile(`\b(?:md5|length|char_length)\((?:[^()]|\([^()]*\))*\)`)
	// grows matches the operations to which growth applies.
	grows = regexp.MustCompile(`\b(?:lower|upper)\(|::text\b`)
	// word matches a cast, a call or a name.
	word = regexp.MustCompile(`::\w+|"(?:[^"]|"")*"|[\w$]+\(?`)
)

// entrySize adds the rule that every row fits into an entry of an index. unique is true if the platform reserves the
// index's values, which limits them to the size of a key.
func (r *reviewer) entrySize(x Index, unique bool) {
	what, exprs, room := "the size limit of index "+x.Name, x.Expressions, pgtype.MaxEntryBytes
	if x.Method == "hash" || !infallible(exprs) { // the latter has a rule of its own
		return
	}
	isDocument := false
	if x.Method != "btree" {
		isDocument = r.documentSize(x.Name, what, exprs)
	}
	if isDocument || x.Method == "gin" {
		exprs = "" // the entries are words or hashes
	}
	var columns []string
	for _, name := range slices.Concat(x.Columns, x.Included) {
		switch c := r.Table.Column(name); {
		case name == "", !storesValue(x, c):
		case c.Generated != "" && pgtype.MaxSize(c.Type, false) > room: // its size follows from the columns of its expression
			exprs += ", " + c.Default
		default:
			columns = append(columns, name)
		}
	}
	// Constants and digests take a fixed part of the entry. The columns that remain must fit into the rest.
	for _, text := range constant.FindAllStringSubmatch(exprs, -1) {
		room -= len(text[1])
	}
	const digestBytes = 32 + pgtype.ValueOverhead
	exprs = constant.ReplaceAllString(exprs, "0")
	room -= digestBytes * len(digest.FindAllString(exprs, -1))
	exprs = digest.ReplaceAllString(exprs, "0")
	if grows.MatchString(exprs) || x.Method == "gist" {
		room /= growth
	}
	var reserved []string
	if unique {
		reserved = x.Columns
	}
	limit := r.sizeLimit(x.Name, append(columns, r.mentioned(exprs)...), reserved, room)
	switch {
	case limit == nil:
	case strings.Contains(exprs, "->"), strings.Contains(exprs, "#>"), strings.Contains(exprs, "to_tsvector("), limit.GetMaxBytes() == 0:
		r.add(Acceptable, x.Name, "use a hash index",
			"index %s rejects a row whose entry exceeds %d bytes, and the platform cannot compute that entry",
			x.Name, pgtype.MaxEntryBytes)
	default:
		r.enforce(x.Name, what, &rkcyv1.ConcernOptions{SizeLimit: []*rkcyv1.SizeLimit{limit}})
	}
}

// storesValue reports whether the size of an index's entries depends on that of a column's value.
func storesValue(x Index, c Column) bool {
	switch {
	case x.Method == "btree", slices.Contains(x.Included, c.Name):
		return true
	case c.Type == pgtype.JSONB, c.Type == "tsvector":
		return false
	case x.Method == "gin": // it has an entry for each element of an array, or for each trigram
		return pgtype.MaxSize(strings.TrimSuffix(c.Type, "[]"), false) > pgtype.MaxEntryBytes && !slices.Contains(x.Inexact, c.Name)
	}
	return true
}

// documentSize adds the rule that to_tsvector succeeds, and reports whether an expression calls that function.
func (r *reviewer) documentSize(name, what, expr string) bool {
	expr = constant.ReplaceAllString(expr, "0")
	if !strings.Contains(expr, "to_tsvector(") {
		return false
	}
	if limit := r.sizeLimit(name, r.mentioned(expr), nil, maxDocumentBytes); limit != nil {
		r.enforce(name, what, &rkcyv1.ConcernOptions{SizeLimit: []*rkcyv1.SizeLimit{limit}})
	}
	return true
}

// mentioned returns the columns in an expression that has no string constants.
func (r *reviewer) mentioned(expr string) (columns []string) {
	for _, name := range word.FindAllString(expr, -1) {
		if strings.HasPrefix(name, `"`) {
			name = strings.ReplaceAll(name[1:len(name)-1], `""`, `"`)
		}
		if r.Table.Column(name).Name != "" {
			columns = append(columns, name)
		}
	}
	return columns
}

// sizeLimit returns the option that limits some columns to room bytes, or nil if the platform cannot make them exceed
// that. The columns in reserved are no longer than a key. So, by assumption, are those that have no field.
func (r *reviewer) sizeLimit(name string, columns, reserved []string, room int) *rkcyv1.SizeLimit {
	limit, largest := &rkcyv1.SizeLimit{Name: name}, 0
	for _, column := range columns {
		typ := r.Table.Column(column).Type
		if !r.maps(column) {
			room -= pgtype.ValueOverhead + min(pgtype.MaxSize(typ, true), txnlimit.MaxKeyBytes)
			continue
		}
		// The reserved form of a citext can be shorter than its value.
		short := slices.Contains(r.keyColumns(), column) || slices.Contains(reserved, column) && typ != "public.citext"
		limit.Column, largest = append(limit.Column, column), largest+pgtype.ValueOverhead+pgtype.MaxSize(typ, short)
	}
	if largest <= room || len(limit.GetColumn()) == 0 {
		return nil
	}
	limit.MaxBytes = uint32(max(room, 0)) // room is at most maxDocumentBytes
	return limit
}
