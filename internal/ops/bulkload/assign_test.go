package bulkload

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
)

func TestAssignmentsAreReadLikeCells(t *testing.T) {
	for _, c := range []struct {
		message protoreflect.Name
		isPatch bool
		// args are separated by bars. want is the object, or the end of the error.
		args, want string
	}{
		{"Item", false, "Id=007|qty=1 234|price=4,5|born=6 May 2031", `{"born":"2031-05-06","id":"007","price":"4.50","qty":"1234"}`},
		{"Item", true, "qty=25.000", `qty is "25.000": that could mean 25000 or, with a decimal mark, 25; write it in one of these ways`},
		{"Item", true, "qty=4.00638E+12", errRounded.Error()},
		{"Item", true, "qty=9007199254740993", `{"qty":"9007199254740993"}`},
		{"Item", true, "born=06/05/2031", "write the date as YYYY-MM-DD"},
		{"Item", true, "name=4.00638E+12", `{"name":"4.00638E+12"}`},
		{"Item", true, "name=[1]=", `{"name":"[1]="}`},
		{"Item", true, "name=Bj\xf8rn", "not valid UTF-8"},
		{"Item", true, "name", "is not FIELD=VALUE"},
		{"Item", true, "=x", "is not FIELD=VALUE"},
		{"Thing", true, "rank=0|active=no|kind=0|stock=0|weight=1.234",
			`{"active":false,"kind":"KIND_UNSPECIFIED","rank":0,"stock":0,"weight":1.234}`},
		{"Thing", true, "seen=2031-05-06 07:08:09+02", `{"seen":"2031-05-06T05:08:09Z"}`},
		{"Thing", true, "seen=2031-05-06 07:08", "write the time like 2030-01-02T15:04:05Z"},
		{"Thing", true, `blob=\x6869`, `{"blob":"aGk="}`},
		{"Thing", true, "blob=0x6869", "or give base64 in JSON"},
		{"Thing", true, "rank=|address.city=", `{"address":{"city":null},"rank":null}`},
		{"Thing", false, "id=a|rank=|address.city=", `{"id":"a"}`},
		{"Thing", true, `address={"city": null}|tags=[]`, `{"address":{"city":null},"tags":[]}`},
		{"Thing", true, "tags=a, b", `or {"a": 1}`},
		{"Thing", true, "address={}|address.city=x", "set the same field; remove one of them"},
		{"Ticket", false, "queue=a/b|number=07", `{"id":"a%2Fb/7"}`},
		{"Ticket", false, "queue=it", "the key lacks its part number"},
		{"Ticket", false, "id=it/7|queue=it|number=7", "give either id or its parts, not both"},
	} {
		object, err := Assignments(labConcern(t, c.message), strings.Split(c.args, "|"), c.isPatch)
		if err == nil && string(object) != c.want || err != nil && !strings.HasSuffix(err.Error(), c.want) {
			t.Errorf("%s: got %s, %v; want %s", c.args, object, err, c.want)
		}
	}
}
