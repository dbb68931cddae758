package edgecmd

import (
	"bytes"
	"strings"
	"testing"

	"google.golang.org/grpc/metadata"
)

// Response headers are printed, and replace the body if the transaction is pending.
func TestRequestOptionsReportHeaders(t *testing.T) {
	left := metadata.Pairs("rkcy-txn-id", "t-1", "location", "/v1/txns/t-1", "preference-applied", "respond-async")
	for name, c := range map[string]struct {
		requestOptions requestOptions
		header         metadata.MD
		json           bool
		pending        bool
		out, errs      string
	}{
		"nothing":      {requestOptions{}, metadata.Pairs("etag", `"3"`, "rkcy-txn-id", "t-1"), false, false, "", ""},
		"the tag":      {requestOptions{showTag: true}, metadata.Pairs("etag", `"3"`), false, false, "", "etag: \"3\"\n"},
		"own location": {requestOptions{}, metadata.Pairs("rkcy-txn-id", "t-1", "location", "/players/1"), false, false, "", ""},
		"left":         {requestOptions{async: true}, left, false, true, "accepted: t-1\n", ""},
		"left as JSON": {requestOptions{async: true}, left, true, true, `{"txn_id":"t-1","location":"/v1/txns/t-1"}`, ""},
	} {
		var out, errs bytes.Buffer
		pending, err := c.requestOptions.report(&out, &errs, c.header, &options{json: c.json}, "rpg")
		if err != nil || pending != c.pending || !strings.HasPrefix(out.String(), c.out) ||
			(c.out == "") != (out.Len() == 0) || errs.String() != c.errs {
			t.Errorf("%s: %v %v %q %q", name, pending, err, &out, &errs)
		}
	}
}
