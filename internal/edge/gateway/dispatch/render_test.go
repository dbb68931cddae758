package dispatch

import (
	"bytes"
	"context"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/memberships"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/guarded"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func digestMethod() *Method {
	return &Method{Output: (&guarded.Digest{}).ProtoReflect().Type(), ReadOnly: true}
}

func endUserCall(m *Method, name string, as frame.Codec) *RequestCtx {
	return &RequestCtx{
		Target: m,
		Conn:   &ConnCtx{Codec: as},
		Client: &Client{Caller: txn.Caller{ID: "jwt:" + name, Name: name, Tenant: "north", EndUser: true}},
	}
}

// diariesOf returns a result with one diary of each author, in a map.
func diariesOf(t *testing.T, authors ...string) *txn.Result {
	t.Helper()
	digest := &guarded.Digest{Diaries: map[string]*guarded.Diary{}}
	for _, name := range authors {
		digest.Diaries[name] = &guarded.Diary{Author: name, Realm: "north", Text: "secret of " + name}
	}
	return &txn.Result{Value: encode(t, digest)}
}

// Each caller sees one entry of a map, so in some of the orders in which those are filtered, two have the same levels.
func TestSharedResultIsMaskedForEachCaller(t *testing.T) {
	rules, err := access.NewRules(guarded.NewDiary(nil))
	if err != nil {
		t.Fatal(err)
	}
	invoker := &Invoker{visibility: &visibility{rules: rules}}
	method := digestMethod() // only calls of the same method share their responses
	result := diariesOf(t, "ann", "bob")
	for range 100 {
		memo := &txnsubmit.Memo{}
		for _, as := range []frame.Codec{frame.Proto, frame.JSON} {
			for _, name := range []string{"ann", "ann", "bob", "ann", "bob"} {
				r := endUserCall(method, name, as)
				r.memo.Store(memo)
				out, err := renderResult(invoker, r, nil, result)
				if err != nil || bytes.Count(out.body, []byte("secret")) != 1 || !bytes.Contains(out.body, []byte("secret of "+name)) {
					t.Fatalf("%s got %q, %v", name, out.body, err)
				}
			}
		}
	}
}

// generatedService stands for the implementation of a crud method.
type generatedService struct{ rkcyimpl.Service }

// The caller has been removed since the transaction ran.
func TestReadIsMaskedWithTheRoleThatAuthorizedIt(t *testing.T) {
	rules, err := access.NewRules(guarded.NewLedger(nil), guarded.NewRank(nil))
	if err != nil {
		t.Fatal(err)
	}
	invoker := &Invoker{visibility: &visibility{rules: rules}}
	removed := func(*access.Rule, proto.Message) (txn.Caller, error) {
		return txn.Caller{Name: "ann", EndUser: true}, nil
	}
	ledger := &guarded.Ledger{Realm: "north", Text: "shown", Rating: "private"}
	for _, c := range []struct {
		crud            rkcyv1.Crud
		repeated, shown bool
	}{
		{crud: rkcyv1.Crud_READ, shown: true},
		{crud: rkcyv1.Crud_READ, repeated: true},
		{crud: rkcyv1.Crud_CRUD_UNSPECIFIED},
	} {
		m := &Method{Output: ledger.ProtoReflect().Type(), ReadOnly: true, crud: c.crud, Impl: generatedService{}}
		result := &txn.Result{Value: encode(t, ledger), Repeated: c.repeated}
		out, err := renderResult(invoker, endUserCall(m, "ann", frame.Proto), removed, result)
		if bytes.Contains(out.body, []byte("shown")) != c.shown || bytes.Contains(out.body, []byte("private")) ||
			!c.shown && txn.CodeOf(err) != errcode.NotFound {
			t.Errorf("%+v: got %q, %v", c, out.body, err)
		}
	}
}

func TestResponseOfReadWaitsForSlowMembership(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rules, err := access.NewRules(guarded.NewDiary(nil), guarded.NewRank(nil))
		if err != nil {
			t.Fatal(err)
		}
		members := memberships.New(rules, func(ctx context.Context, _ string, keys []string, each func(string, *rkcyv1.Instance)) {
			select {
			case <-time.After(5 * time.Second):
				each(keys[0], &rkcyv1.Instance{Value: encode(t, &guarded.Rank{Title: "leader"}), Version: 1})
			case <-ctx.Done():
			}
		})
		invoker := &Invoker{visibility: &visibility{rules: rules, members: members}}
		r := endUserCall(digestMethod(), "ann", frame.Proto)
		ctx, cancel := context.WithTimeout(txn.WithCaller(t.Context(), r.Client.Caller), 30*time.Second)
		defer cancel()
		out, err := renderResult(invoker, r, invoker.visibility.resolverOf(ctx, r), diariesOf(t, "ann"))
		if !bytes.Contains(out.body, []byte("secret of ann")) {
			t.Errorf("got %q, %v", out.body, err)
		}
	})
}

func renderResult(c *Invoker, r *RequestCtx, resolve access.Resolver, result *txn.Result) (rendering, error) {
	return c.render(r, resolve, new(c.answerOf(r, result)), 0, false)
}
