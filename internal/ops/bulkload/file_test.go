package bulkload

import (
	"encoding/csv"
	"strings"
	"testing"
	"time"

	"golang.org/x/text/encoding/unicode"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/pkg/concern"
)

const (
	itemHeader = "id,name,qty,price,born\n"
	itemRow    = "k9,Crème,12,4.50,2031-05-06\n"
	itemJSON   = `{"born":"2031-05-06","id":"k9","name":"Crème","price":"4.50","qty":"12"}`
)

func TestOrdinaryFilesReadLikeACleanOne(t *testing.T) {
	const clean = itemHeader + itemRow
	wide, _ := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(strings.ReplaceAll(clean, ",", "\t"))
	item := labConcern(t, "Item")
	for name, content := range map[string]string{
		"clean":              clean,
		"BOM and CRLF":       "\uFEFF" + strings.ReplaceAll(clean, "\n", "\r\n"),
		"CR":                 strings.ReplaceAll(clean, "\n", "\r"),
		"UTF-16":             wide,
		"semicolons":         strings.ReplaceAll(clean, ",", ";"),
		"decimal comma":      strings.NewReplacer(",", ";", ".", ",").Replace(clean),
		"tabs":               strings.ReplaceAll(clean, ",", "\t"),
		"spaces":             "id, name, qty, price, born\nk9, \"Crème\", 12, 4.50, 2031-05-06\n",
		"header's case":      "Id,NAME,Qty,Price ,Born\n" + itemRow,
		"empty last column":  strings.ReplaceAll(clean, "\n", ",\n"),
		"rows end in commas": itemHeader + strings.ReplaceAll(itemRow, "\n", ",\n"),
		"empty first column": "," + itemHeader + "," + itemRow,
		"empty rows":         "\n" + itemHeader + ",,,,\n" + itemRow + ",,,,\n \n",
		"title":              "[Spring] \"prices,,,,\nName,Ann,,,\n,,,,\n" + clean,
		"separator hint":     "sep=,\n" + clean,
		"joined files":       itemHeader + "\uFEFF" + clean,
		"JSON Lines":         "\uFEFF" + itemJSON + "\r\n\r\n",
		"JSON array":         "[\n" + strings.ReplaceAll(itemJSON, ",", ",\n") + "\n]\n",
		"JSON numbers":       `{"id": "k9", "name": "Crème", "qty": 12.0, "price": 4.5, "born": "2031-05-06"}`,
	} {
		if got := describe(t, item, Format{}, content); got != itemJSON {
			t.Errorf("%s: %s", name, got)
		}
	}
}

func TestUnclearFilesAreRefusedWithLineCauseAndRemedy(t *testing.T) {
	const first = itemHeader + itemRow
	item := labConcern(t, "Item")
	for content, want := range map[string]string{
		first + "b,x,25.000,1,2031-05-06": `line 3: qty is "25.000": that could mean 25000 or, with a decimal mark, 25; ` +
			`pass --decimal-mark "," for the first, or "." for the second`,
		first + "b,x,1,25.000,2031-05-06":      `line 3: price is "25.000": that could mean 25000`,
		first + "b,x,7.61234E+12,1,2031-05-06": `line 3: qty is "7.61234E+12": a spreadsheet has rounded this number`,
		first + "7.61234E+12,x,1,1,2031-05-06": `line 3: id is "7.61234E+12": a spreadsheet has rounded this number`,
		first + "b,x,1,NaN,2031-05-06":         `line 3: price is "NaN": write a number`,
		first + "b,x,1,0.125,2031-05-06":       `line 3: price is "0.125": the number has more than 2 digits`,
		first + "b,x,1,,2031-05-06":            "line 3: price is empty, but the field is not optional",
		first + "b,x,1,1,06/05/2031":           `line 3: born is "06/05/2031": the order of day and month is ambiguous; write the date as`,
		first + "b,x,1,1,2031-02-30":           `line 3: born is "2031-02-30": write a date that exists`,
		first + "b,Cr\xe8me,1,1,2031-05-06":    "line 3: the text is not in UTF-8",
		first + "b,\"x,1,1,2031-05-06\nc,y\n":  "line 3: a cell begins with a quote",
		first + "b,\"x\"y,1,1,2031-05-06":      "line 3: a cell begins with a quote",
		first + "b,x,1,1":                      "line 3: the row has 4 of the header's 5 cells",
		first + "b,x,y,1,1,2031-05-06":         "line 3: the row has 6 cells",
		first + "b,x,1,1,2031-05-06,":          "line 3: the row has 6 cells",
		first + "b ,x,1,1,2031-05-06":          `line 3: id is "b ": the key begins or ends with a space`,
		first + ",x,1,1,2031-05-06":            "line 3: the key is empty",
		first + "Total,,12,4.50,":              "line 3: this looks like a row of totals",
		"Title\n" + first + "\n" + itemRow:     `line 5: the key "k9" is also on line 3`,

		itemRow + first:                   "line 1 looks like a row, but is above the header on line 2",
		itemRow:                           "no line names a field of Item",
		"," + itemHeader + "0," + itemRow: "line 2: column 1 has the value",
		"id,nme\na,b":                     `line 1, the header: Item has no field "nme"`,
		"id,name,Name\na,b,c":             `line 1, the header: "name" and "Name" set the same field`,
		"name,qty\na,1":                   "line 1, the header: the key is missing",
		itemHeader:                        "the file has no rows",
		"":                                "the file has no rows",

		itemJSON + "\n\n" + `{"id": "b", "nme": 1}`: `line 3: Item has no field "nme"`,
		itemJSON + "\n" + `{"id": "b", "id": "c"}`:  `line 2: "id" and "id" set the same field`,
		itemJSON + "\n" + `{"id": "b"`:              "line 2: the object that begins here is not valid JSON",
		"[" + itemJSON:                              "after the object on line 1, the file is cut off",
		`{"id": "b", "qty": "25.000"}`:              `line 1: qty is "25.000": that could mean`,
		`{"id": "\ud800"}`:                          "line 1: id is",
	} {
		if got := describe(t, item, Format{}, content); !strings.HasPrefix(got, want) {
			t.Errorf("%q: got %s, want %s", content, got, want)
		}
	}
}

func TestCellsAreReadByTheTypeOfTheirField(t *testing.T) {
	paris, err := time.LoadLocation("Europe/Paris")
	if err != nil {
		t.Fatal(err)
	}
	thing := labConcern(t, "Thing")
	for _, c := range []struct {
		format             Format
		column, cell, want string
	}{
		{Format{}, "Full Name", ` 007 `, `"full_name":" 007 "`},
		{Format{}, "full_name", "two\nlines, \"quoted\"", `"full_name":"two\nlines, \"quoted\""`},
		{Format{}, "rank", " +007 ", `"rank":7`},
		{Format{}, "rank", "−7.00", `"rank":-7`},
		{Format{}, "rank", "1,234,567", `"rank":1234567`},
		{Format{}, "rank", "1\u00A0234", `"rank":1234`},
		{Format{}, "rank", "1,000", "could mean 1000 or, with a decimal mark, 1;"},
		{Format{DecimalMark: ","}, "rank", "25.000", `"rank":25000`},
		{Format{DecimalMark: "."}, "rank", "25.000", `"rank":25`},
		{Format{}, "rank", "1.234E+03", `"rank":1234`},
		{Format{}, "rate", "1.999E+01", `"rate":"19.99"`},
		{Format{}, "rank", "7.5", "remove the fraction"},
		{Format{}, "rank", "1,2,3", "write a whole number"},
		{Format{}, "rank", "3000000000", "out of the range of int32"},
		{Format{}, "stock", "0", `"stock":0`},
		{Format{}, "weight", "1.234", `"weight":1.234`},
		{Format{}, "weight", "1,234", "could mean 1234 or"},
		{Format{}, "weight", "1.234,5", `"weight":1234.5`},
		{Format{}, "weight", "2.5E-3", `"weight":0.0025`},
		{Format{DecimalMark: ","}, "weight", "1.5", "write a number such as 1234,5"},
		{Format{}, "rate", "12,345,678,901,234,567,890.10", `"rate":"12345678901234567890.10"`},
		{Format{}, "rate", "5%", "without a unit"},
		{Format{}, "active", "yes", `"active":true`},
		{Format{}, "active", "t", `"active":true`},
		{Format{}, "active", "perhaps", "write true or false"},
		{Format{}, "kind", "1", `"kind":"BOOK"`},
		{Format{}, "kind", "Book", `"kind":"BOOK"`},
		{Format{}, "kind", "hand tool", `"kind":"KIND_HAND_TOOL"`},
		{Format{}, "kind", "9", "write one of KIND_UNSPECIFIED, BOOK"},
		{Format{}, "grade", "a", `"grade":"GRADE_A"`},
		{Format{}, "grade", "A-", "write one of"},
		{Format{}, "grade", "-3", "write one of"},
		{Format{}, "grade", "3", `"grade":"GRADE_3"`},
		{Format{}, "grade", "2", "could mean GRADE_2, or be the number of GRADE_A"},
		{Format{}, "grade", "10-12", `"grade":"GRADE_10_12"`},
		{Format{}, "grade", "1012", "write one of"},
		{Format{}, "state", "b-", `"state":"B-"`},
		{Format{}, "state", "B", "line 2: state is"},
		{Format{}, "full_name", `\N`, "that is NULL"},
		{Format{}, "state", "In Stock", `"state":"in_stock"`},
		{Format{}, "seen", "2031-05-06 07:08:09+00", `"seen":"2031-05-06T07:08:09Z"`},
		{Format{}, "seen", "2031-05-06 07:08:09.25+05:30", `"seen":"2031-05-06T01:38:09.250Z"`},
		{Format{}, "seen", "2031-05-06 07:08 UTC", `"seen":"2031-05-06T07:08:00Z"`},
		{Format{}, "seen", "2031-05-06 07:08:09", "pass --time-zone"},
		{Format{Zone: paris, DateOrder: "mdy"}, "seen", "5/6/2031 7:08 pm", `"seen":"2031-05-06T17:08:00Z"`},
		{Format{Zone: paris}, "seen", "2024-10-27 02:30", "the clocks change"},
		{Format{Zone: paris}, "seen", "2024-03-31 02:30", "the clocks change"},
		{Format{}, "sold_on", "6 May 2031", `"day":"2031-05-06"`},
		{Format{}, "day", "06.05.2031", `"day":"2031-05-06"`},
		{Format{}, "day", "2031-05-06 00:00:00", `"day":"2031-05-06"`},
		{Format{}, "day", "2031-05-06 07:00:00", "remove the time of day"},
		{Format{DateOrder: "dmy"}, "day", "06/05/2031", `"day":"2031-05-06"`},
		{Format{DateOrder: "mdy"}, "day", "25.05.2031", "write a date that exists"},
		{Format{}, "opens", "9:30", `"opens":"09:30:00"`},
		{Format{}, "tags", `["a", "b"]`, `"tags":["a","b"]`},
		{Format{}, "tags", "a, b", "as JSON"},
		{Format{}, "tags", `["\u0000"]`, "NUL"},
		{Format{}, "Address.City", "Oslo", `"address":{"city":"Oslo"}`},
		{Format{}, "blob", `\x6869`, `"blob":"aGk="`},
		{Format{}, "blob", "0x6869", "could be hexadecimal or base64"},
		{Format{}, "blob", "0xE=", `"blob":"0xE="`},
		{Format{}, "extra", "{", "line 2: extra is"},
	} {
		var content strings.Builder
		_ = csv.NewWriter(&content).WriteAll([][]string{{"id", c.column}, {"a", c.cell}})
		if got := describe(t, thing, c.format, content.String()); !strings.Contains(got, c.want) {
			t.Errorf("%s = %q: got %s, want %s", c.column, c.cell, got, c.want)
		}
	}
}

func TestRowsAreReadAsAWhole(t *testing.T) {
	for _, c := range []struct {
		message       protoreflect.Name
		content, want string
	}{
		{"Thing", "id,full_name\na,27\" screen\nb,x", `{"full_name":"27\" screen","id":"a"}` + "\n" + `{"full_name":"x"`},
		{"Thing", "id,small,large\na,1,1", "line 2: small and large exclude each other"},
		{"Thing", "id;weight\na;1.234", `line 2: weight is "1.234": that could mean 1234`},
		{"Thing", "id\tweight\na\t1.234\nb\t0,5", `line 2: weight is "1.234": that could mean 1234`},
		{"Thing", "id\tweight\trank\na\t1.234\t1.234.567", `line 2: weight is "1.234": that could mean 1234`},
		{"Thing", "a,Ann,,,\nid,full_name,rank,weight,active\nz,Zoe,,,", "line 1 looks like a row"},
		{"Person", "a\nid\nz", "line 1 looks like a row"},
		{"Person", "id,boss\na,b\nboss,id\nc,d", "line 3 looks like another header"},
		{"Person", "id\na\nid\nb", "line 3 looks like another header"},
		{"Person", "id,boss\nid,\nID,Boss\nb,id", `{"id":"id"}` + "\n" + `{"boss":"id","id":"b"}`},
		{"Person", "id,\"boss\na,b\nc,\"d\"\ne,f", "line 1, the header: a cell begins with a quote"},
		{"Thing", "id;weight\na;1.234\nb;0.5", `{"id":"a","weight":1.234}`},
		{"Thing", `{"id": 41, "rate": 0.12345678901234567890, "day": null}`, `{"id":"41","rate":"0.12345678901234567890"}`},
		{"Thing", `{"id": "a", "extra": {"n": 1}, "kind": 1}`, `{"extra":"{\"n\": 1}","id":"a","kind":"BOOK"}`},
		{"Thing", "id,note,rate,address.city\na,\"\",\"\",\"\"\nb,,,", `{"id":"a","note":""}` + "\n" + `{"id":"b"}`},
		{"Thing", `"id","note"` + "\n" + `"a",""`, `{"id":"a"}`},
		{"Thing", `{"id": "a", "blob": "0x68"}`, `{"blob":"0x68","id":"a"}`},
		{"Ticket", "Queue,Number\na/b,07", `{"id":"a%2Fb/7"}`},
		{"Ticket", `{"queue": "it", "number": 7}`, `{"id":"it/7"}`},
		{"Ticket", "queue,number\nit,", "line 2: the key lacks its part number"},
		{"Ticket", "id\nit/07", "line 2: "},
	} {
		if got := describe(t, labConcern(t, c.message), Format{}, c.content); !strings.HasPrefix(got, c.want) {
			t.Errorf("%q: got %s, want %s", c.content, got, c.want)
		}
	}
}

func TestValidatorMaySupplyWhatARowLacks(t *testing.T) {
	item := labConcern(t, "Item")
	item.ValidateCreate = func(_ concern.Context, in proto.Message) error {
		m := in.ProtoReflect()
		m.Set(m.Descriptor().Fields().ByName("born"), protoreflect.ValueOfString("2031-05-06"))
		return nil
	}
	if got := describe(t, item, Format{}, "id,price\na,1"); got != `{"id":"a","price":"1.00"}` {
		t.Error(got)
	}
	if got := describe(t, item, Format{}, "id,price\na,"); !strings.HasPrefix(got, "line 2: price is empty") {
		t.Error(got)
	}
}
