package httprule_test

import (
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/kinds"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// Fields are placed in the path, query or body according to the method's options.
func TestRequest(t *testing.T) {
	for name, c := range map[string]struct {
		method string
		in     proto.Message
		want   string        // verb, path and query
		body   proto.Message // nil: none
	}{
		"a part of the path": {rpgv1.RpgService_ReadPlayer_FullMethodName, &rpgv1.ReadPlayerRequest{Id: "a/ö"},
			"GET /v1/players/a%2F%C3%B6", nil},
		"a field as the body, a mask beside it": {
			rpgv1.RpgService_UpdatePlayer_FullMethodName,
			&rpgv1.UpdatePlayerRequest{
				Player:     &rpgv1.Player{Id: "p", Username: "x"},
				UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{"username", "limits_id"}},
			},
			"PATCH /v1/players/p?update_mask=username%2Climits_id", &rpgv1.Player{Username: "x"},
		},
		"all as the body": {
			adminv1.TransactionService_CancelTransaction_FullMethodName, &adminv1.CancelTransactionRequest{Id: "t", Reason: "why"},
			"POST /v1/transactions/t:cancel", &adminv1.CancelTransactionRequest{Reason: "why"},
		},
		"a query": {
			adminv1.PlatformService_ListTransactions_FullMethodName,
			&adminv1.ListTransactionsRequest{States: []string{"prepared", "waiting"}, OlderThanMs: 5},
			"GET /v1/platform/transactions?older_than_ms=5&states=prepared&states=waiting", nil,
		},
		"a stream, with an enum in the query": {
			edgev1.PushService_Subscribe_FullMethodName,
			&edgev1.SubscribeRequest{Concern: "character", Key: "a/b", Content: edgev1.SubscribeRequest_VERSION},
			"GET /v1/instances/character/a%2Fb:subscribe?content=VERSION", nil,
		},
	} {
		t.Run(name, func(t *testing.T) {
			r, err := httprule.Of(c.method)
			if err != nil {
				t.Fatal(err)
			}
			before := proto.Clone(c.in)
			target, body, err := r.Request(c.in)
			if err != nil {
				t.Fatal(err)
			}
			if line := r.Verb + " " + target; line != c.want {
				t.Errorf("got  %s\nwant %s", line, c.want)
			}
			if c.body == nil {
				if body != nil {
					t.Errorf("it has a body: %s", body)
				}
			} else {
				m := c.body.ProtoReflect().New().Interface()
				if err := protojson.Unmarshal(body, m); err != nil || !proto.Equal(m, c.body) {
					t.Errorf("body %s, %v", body, err)
				}
			}
			if !proto.Equal(before, c.in) {
				t.Error("the caller's message was changed")
			}
			// Decoding the HTTP request gives the original message.
			back := c.in.ProtoReflect().New().Interface()
			if err := r.Read(back, received(t, r, target, string(body)), nil); err != nil || !proto.Equal(back, c.in) {
				t.Errorf("%v is read as %v, %v", c.in, back, err)
			}
		})
	}
}

func TestRequestRejectsUnencodableMessages(t *testing.T) {
	r, err := httprule.Of(rpgv1.RpgService_ReadPlayer_FullMethodName)
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := r.Request(&rpgv1.ReadPlayerRequest{}); err == nil || !strings.Contains(err.Error(), "id is empty") {
		t.Error(err)
	}
	for method, want := range map[string]string{
		"/no.Such/Method": "not known", edgev1.TunnelService_Read_FullMethodName: "google.api.http",
	} {
		if _, err := httprule.Of(method); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", method, err)
		}
	}
}

// received builds the input that a router would pass to Rule.Read.
func received(t *testing.T, r *httprule.Rule, target, body string) httprule.Received {
	t.Helper()
	u, err := url.Parse(target)
	if err != nil {
		t.Fatal(err)
	}
	pattern := regexp.MustCompile(strings.ReplaceAll(r.Pattern().String(), "[^/]+", "([^/]+)"))
	values := pattern.FindStringSubmatch(u.EscapedPath())
	if values == nil {
		t.Fatalf("%s does not match %s", target, r.Path)
	}
	in := httprule.Received{URL: u, Path: map[string]string{}, Body: []byte(body), Unmarshal: protojson.Unmarshal}
	for i, name := range r.Variables() {
		in.Path[name], err = url.PathUnescape(values[i+1])
		if err != nil {
			t.Fatal(err)
		}
	}
	return in
}

// Read rejects input that would be ignored or rounded, or that contradicts the path.
func TestReadRejectsInvalidInput(t *testing.T) {
	get := &httprule.Rule{Verb: "GET", Path: "/x/{a_double}"}
	post := &httprule.Rule{Verb: "POST", Path: "/x/{a_string}", Body: "*"}
	field := &httprule.Rule{Verb: "POST", Path: "/x", Body: "many_int32"}
	for _, c := range []struct {
		rule               *httprule.Rule
		target, body, want string
	}{
		{get, "/x/1.5?a_float=16777216&anInt64=9007199254740993", "{}", ""},
		{get, "/x/9007199254740993", "", "would be rounded to 9007199254740992"},
		{get, "/x/1?a_float=16777217", "", "would be rounded to 16777216"},
		{get, "/x/1?many_double=1&many_double=9007199254740993", "", "would be rounded to 9007199254740992"},
		{get, "/x/1?a_flaot=1", "", `unknown query parameter "a_flaot" (did you mean "a_float"?)`},
		{get, "/x/1?a_double=1", "", `unknown query parameter "a_double"`},
		{get, "/x/one", "", "a_double"},
		{get, "/x/1", `{"a_float":1}`, "takes no body"},
		{post, "/x/a", `{"a_string":"a"}`, ""},
		{post, "/x/a", `{"a_string":"b"}`, `a_string is "a" in the path and "b" in the body`},
		{post, "/x/a?a_float=1", "", `accepts: none`},
		{field, "/x", "[1,2]", ""},
		{field, "/x", `{"a":1}`, "unexpected token {"},
	} {
		err := c.rule.Read(&kinds.Everything{}, received(t, c.rule, c.target, c.body), nil)
		if c.want == "" && err != nil ||
			c.want != "" && (txn.CodeOf(err) != errcode.InvalidArgument || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s %s %s: %v, want %q", c.rule.Verb, c.target, c.body, err, c.want)
		}
	}
}

// The most specific rule that matches a path sorts first.
func TestOrder(t *testing.T) {
	want := []string{"/x/new", "/x/{id}/y", "/x/{a}:watch", "/x/{id}"}
	got := slices.Clone(want)
	slices.Reverse(got)
	slices.SortFunc(got, func(a, b string) int {
		return strings.Compare((&httprule.Rule{Path: a}).Order(), (&httprule.Rule{Path: b}).Order())
	})
	if !slices.Equal(got, want) {
		t.Errorf("%q", got)
	}
}
