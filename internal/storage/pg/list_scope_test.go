package pg

import (
	"encoding/base64"
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pglist"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func endUser(name, tenant string) txn.Caller {
	return txn.Caller{ID: "jwt:" + name, Name: name, Tenant: tenant, EndUser: true}
}

// ruled returns a request of the caller c for things with the rule v. If the rule is custom, its predicate hides the
// things whose field flag is false.
func ruled(t *testing.T, k storagetest.Kind, v *rkcyv1.Visibility, c txn.Caller) pglist.Request {
	t.Helper()
	def := rkcyimpl.Concern{Name: "thing", New: k.New, Visibility: v}
	if v.GetCustom() {
		def.Level = func(_ txn.Caller, m proto.Message) concern.Level {
			if r := m.ProtoReflect(); r.Get(r.Descriptor().Fields().ByName("flag")).Bool() {
				return concern.Full
			}
			return concern.None
		}
	}
	rules, err := access.NewRules(def)
	if err != nil {
		t.Fatal(err)
	}
	return pglist.Request{Concern: "thing", Caller: c, Rules: rules}
}

func TestListAppliesVisibilityRule(t *testing.T) {
	k := storagetest.NewKind()
	var things []*rkcyv1.Change
	for i, f := range [][3]string{
		{"ann", "", "t1"}, {"bob", "ann", "t1"}, {"bob", "", "t1"}, {"ann", "", "t2"}, {"", "", ""},
		{"ann", "", "t1"}, {"bob", "", "t1"},
	} {
		things = append(things, storagetest.Put(k.Thing(string(rune('a'+i)), map[string]any{
			"user": f[0], "maybe_text": f[1], "left": f[2], "flag": i%3 != 0, "part": part(k, "SECRET-"+f[0], int64(-i)),
		}), 1))
	}
	target := listable(t, things...)
	target.Bind(storageapi.Log{ID: "random"})
	ann, user, thing := endUser("ann", "t1"), []string{"user"}, k.Thing("", nil)
	shown := testkit.AllBut(thing, "part")
	public := &rkcyv1.Visibility{Public: true, Owner: user, Shows: shown}
	const denied = "denied"
	for name, test := range map[string]struct {
		rule                  *rkcyv1.Visibility
		caller                txn.Caller
		filter, orderBy, want string
	}{
		"no rule":                       {nil, ann, "", "", ""},
		"staff":                         {nil, txn.Caller{ID: "key:ci", Name: "ci"}, "", "", "abcdefg"},
		"owner":                         {&rkcyv1.Visibility{Owner: user}, ann, "", "", "adf"},
		"owner, with a disjunction":     {&rkcyv1.Visibility{Owner: user}, ann, "user = bob OR id = a", "", "a"},
		"two owners":                    {&rkcyv1.Visibility{Owner: []string{"user", "maybe_text"}}, ann, "", "id desc", "fdba"},
		"empty name":                    {&rkcyv1.Visibility{Owner: user}, endUser("", ""), "", "", ""},
		"name that no column holds":     {&rkcyv1.Visibility{Owner: user}, endUser("a\x00", ""), "", "", ""},
		"tenant":                        {&rkcyv1.Visibility{Tenant: "left"}, ann, "", "", "abcfg"},
		"no tenant":                     {&rkcyv1.Visibility{Tenant: "left"}, endUser("ann", ""), "", "", ""},
		"tenant and owner":              {&rkcyv1.Visibility{Tenant: "left", Owner: user}, ann, "", "", "af"},
		"predicate":                     {&rkcyv1.Visibility{Custom: true}, ann, "", "", "bcef"},
		"predicate and tenant":          {&rkcyv1.Visibility{Custom: true, Tenant: "left"}, ann, "", "", "bcf"},
		"public":                        {public, ann, "", "", "abcdefg"},
		"private filter":                {public, ann, `part.name = "SECRET-bob"`, "", denied},
		"private presence":              {public, ann, "part:*", "", denied},
		"private order":                 {public, ann, "", "part.n", denied},
		"private order of another":      {public, ann, "user = bob", "part.n", denied},
		"private filter, or own":        {public, ann, "user = ann OR part.n = -1", "", denied},
		"private filter, and not own":   {public, ann, "NOT user = ann AND part.n = -1", "", denied},
		"private list":                  {public, ann, "part.n IN (-1)", "", denied},
		"private empty list":            {public, ann, "part.n IN ()", "", denied},
		"private order, list of owners": {public, ann, "user IN (ann, bob)", "part.n", denied},
		"owner, with a list":            {&rkcyv1.Visibility{Owner: user}, ann, "user IN (ann, bob)", "", "adf"},
		"private order of own":          {public, ann, "user = ann", "part.n", "fda"},
		"private order, owners only":    {&rkcyv1.Visibility{Owner: user, Shows: shown}, ann, "part.n < 0", "part.n", "fd"},
		"private owner": {
			&rkcyv1.Visibility{Public: true, Owner: user, Shows: testkit.AllBut(thing, "user")}, ann, "user = bob", "", denied,
		},
	} {
		in := ruled(t, k, test.rule, test.caller)
		in.Filter, in.OrderBy, in.PageSize = test.filter, test.orderBy, 2
		var pages []string
		for {
			page, err := target.List(t.Context(), in)
			if txn.CodeOf(err) == errcode.PermissionDenied {
				pages = []string{denied}
				break
			} else if err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			found := ""
			for _, item := range page.Instances {
				found += item.Key
				own := strings.Contains("adf", item.Key)
				if has := strings.Contains(string(item.GetValue()), "SECRET"); test.rule.GetShows() != "" && has != own {
					t.Errorf("%s: %s has its private field: %v", name, item.Key, has)
				}
			}
			pages, in.PageToken = append(pages, found), page.Next
			if page.Next == "" {
				break
			}
		}
		var want []string // all pages are full, and the last one has no token
		for page := range slices.Chunk([]byte(test.want), 2) {
			want = append(want, string(page))
		}
		if test.want == denied {
			want = []string{denied}
		}
		if got := strings.Join(pages, "|"); got != strings.Join(want, "|") {
			t.Errorf("%s: pages %q, want %q", name, pages, want)
		}
	}
}

// A mapping that keeps the owner in a column of another name is filtered row by row.
func TestListAppliesRuleWithoutOwnerColumn(t *testing.T) {
	k := storagetest.NewKind()
	m := k.Mapping("thing", "thing")
	m.Columns[1].Name = "holder"
	target := ready(t, []rkcyimpl.Mapping{m})
	var things []*rkcyv1.Change
	for i, user := range []string{"bob", "bob", "ann", "bob", "ann", "bob"} {
		things = append(things, storagetest.Put(k.Thing(fmt.Sprint(i), map[string]any{"user": user}), 1))
	}
	if err := storagetest.WriteAll(t.Context(), target, batch("thing", things...)); err != nil {
		t.Fatal(err)
	}
	in := ruled(t, k, &rkcyv1.Visibility{Owner: []string{"user"}}, endUser("ann", ""))
	in.PageSize = 2
	if page, err := target.List(t.Context(), in); err != nil || len(page.Instances) != 2 ||
		page.Instances[0].Key != "2" || page.Instances[1].Key != "4" || page.Next != "" {
		t.Errorf("%+v, %v; want 2 and 4, and no token", page, err)
	}
}

// The column's equality also matches the rows of another user. The page token must not show whether their private
// fields match the filter.
func TestListHidesPrivateFieldsOfSimilarName(t *testing.T) {
	m := existing(t, "purse", "id integer key", "owner public.citext", "gold integer")
	target := withTables(t, devpostgres.Test(t).NewDatabase(t),
		"CREATE EXTENSION citext; CREATE TABLE purse (id integer PRIMARY KEY, owner citext NOT NULL, gold integer NOT NULL);"+
			"INSERT INTO purse VALUES (1, 'ANN', 1000), (2, 'ann', 50)", m)
	target.Bind(storageapi.Log{ID: "random"})
	rules, err := access.NewRules(rkcyimpl.Concern{
		Name: "purse", New: m.New, Visibility: &rkcyv1.Visibility{Public: true, Owner: []string{"owner"}, Shows: new("id, owner")},
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, filter := range []string{"owner = ANN AND gold > 49", "owner = ANN AND gold > 50"} {
		page, err := target.List(t.Context(), pglist.Request{
			Concern: "purse", Filter: filter, PageSize: 1, Caller: endUser("ANN", ""), Rules: rules,
		})
		if err != nil || len(page.Instances) != 1 || page.Next != "" {
			t.Errorf("%s: %+v, %v; want one instance and no token", filter, page, err)
		}
	}
}

func TestListOfEndUserInLargeTable(t *testing.T) {
	k, dsn := storagetest.NewKind(), devpostgres.Test(t).NewDatabase(t)
	target := readyAt(t, Config{DSN: dsn, Mappings: []rkcyimpl.Mapping{k.Mapping("thing", "thing")}})
	fillThings(t, target, dsn, map[string]string{
		"id": "'HIDDEN' || lpad(i::text, 6, '0')", "left": "'u' || i % 5000", "maybe_text": "'u' || i % 4999",
		"flag": "i = 11000", "parts": "'{}'",
	})
	target.Bind(storageapi.Log{ID: "random"})

	t.Run("the work of a predicate is bounded, and its tokens are sealed", func(t *testing.T) {
		in := ruled(t, k, &rkcyv1.Visibility{Custom: true}, endUser("ann", ""))
		in.Filter, in.Slow = "id <= HIDDEN011000", true
		page, err := target.List(t.Context(), in)
		if err != nil || len(page.Instances) != 0 || page.Next == "" {
			t.Fatalf("%+v, %v; want an empty page with a token", page, err)
		}
		for raw := []byte(page.Next); len(raw) > 0; raw, _ = base64.RawURLEncoding.DecodeString(strings.TrimSpace(string(raw))) {
			if strings.Contains(string(raw), "HIDDEN") {
				t.Errorf("the token reveals a key: %s", raw)
			}
		}
		in.PageToken = page.Next
		if got := keys(t, target, in); !slices.Equal(got, []string{"HIDDEN011000"}) {
			t.Errorf("the following pages have %v", got)
		}
		in.Caller = endUser("bob", "")
		if _, err := target.List(t.Context(), in); txn.CodeOf(err) != errcode.InvalidArgument {
			t.Errorf("another user's token: %v", err)
		}
	})
	t.Run("the plan check asks for the indexes that the generator writes", func(t *testing.T) {
		in := ruled(t, k, &rkcyv1.Visibility{Owner: []string{"left", "maybe_text"}}, endUser("u7", ""))
		_, err := target.List(t.Context(), in)
		const want = `CREATE INDEX ON thing ("left" COLLATE "C", id COLLATE "C"); ` +
			`CREATE INDEX ON thing (maybe_text COLLATE "C", id COLLATE "C");`
		if err == nil || txn.AsError(err).Details["missing_sql_index"] != want {
			t.Fatalf("%v; want the indexes %s", err, want)
		}
		execute(t, dsn, want+"ANALYZE thing")
		target.Scans = pglist.Scans{}
		if got := keys(t, target, in); len(got) != 40 {
			t.Errorf("%d instances, want 40", len(got))
		}
	})
	t.Run("the proposed indexes also serve the owner of many rows", func(t *testing.T) {
		execute(t, dsn, `UPDATE thing SET "left" = 'big' WHERE right(id, 1) < '4'; ANALYZE thing`)
		in := ruled(t, k, &rkcyv1.Visibility{Owner: []string{"left", "maybe_text"}}, endUser("big", ""))
		in.OrderBy = "huge desc"
		_, err := target.List(t.Context(), in)
		if txn.CodeOf(err) != errcode.FailedPrecondition {
			t.Fatalf("%v; want a request for indexes", err)
		}
		indexes := txn.AsError(err).Details["missing_sql_index"]
		execute(t, dsn, indexes+"ANALYZE thing")
		if _, err := target.List(t.Context(), in); err != nil {
			t.Errorf("with %s: %v", indexes, err)
		}
	})
}
