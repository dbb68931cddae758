package dispatch

import (
	"bytes"
	"testing"

	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestFingerprint(t *testing.T) {
	sent := &rkcyv1.Visit{Attempt: 1}
	take := func(method string, m proto.Message, more ...string) []byte {
		t.Helper()
		r := &RequestCtx{Conn: &ConnCtx{Header: metadata.Pairs(more...)}, Target: &Method{Name: method, Input: m.ProtoReflect().Type()}}
		out, err := r.fingerprint(m, nil, nil)
		if err != nil {
			t.Fatal(err)
		}
		return out[:]
	}
	first := take("/a", sent)
	if !bytes.Equal(first, take("/a", sent)) {
		t.Error("a repeat has another fingerprint")
	}
	if bytes.Equal(first, take("/b", sent)) {
		t.Error("another method has the same fingerprint")
	}
	if bytes.Equal(first, take("/a", &rkcyv1.Visit{Attempt: 2})) {
		t.Error("another request has the same fingerprint")
	}
	match := take("/a", sent, IfMatchKey, `"1"`)
	if bytes.Equal(first, match) || bytes.Equal(match, take("/a", sent, IfMatchKey, `"2"`)) ||
		bytes.Equal(match, take("/a", sent, IfNoneMatchKey, `"1"`)) {
		t.Error("a request with another condition has the same fingerprint")
	}
}

func TestIdempotencyKeysOfRequests(t *testing.T) {
	for name, c := range map[string]struct {
		keys []string
		want errcode.Code
	}{
		"none": {nil, 0}, "one": {[]string{"k"}, 0}, "empty": {[]string{""}, errcode.InvalidArgument},
		"two": {[]string{"k", "l"}, errcode.InvalidArgument}, "long": {[]string{string(make([]byte, 257))}, errcode.InvalidArgument},
	} {
		r := &RequestCtx{Conn: &ConnCtx{Header: metadata.MD{IdempotencyKey: c.keys}}, Client: &Client{}}
		if err := r.readOptions(); txn.CodeOf(err) != c.want {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func TestExplainRequiresOperator(t *testing.T) {
	for role, want := range map[auth.Role]errcode.Code{auth.Submitter: errcode.PermissionDenied, auth.Operator: 0} {
		ctx := auth.WithPrincipal(t.Context(), auth.Principal{Role: role})
		r := &RequestCtx{Conn: &ConnCtx{Header: metadata.Pairs(ExplainKey, "true")}, Client: ClientOf(ctx, "")}
		if err := r.readOptions(); txn.CodeOf(err) != want {
			t.Errorf("%v: got %v, want code %v", role, err, want)
		}
	}
}
