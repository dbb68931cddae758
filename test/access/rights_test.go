package access

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/accounts"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	trapsv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/traps/proto/traps/v1"
)

func newTraps(t *testing.T, functions ...txn.Function) *concerntest.Runner {
	t.Helper()
	r := concerntest.NewRunner(t, concerntest.Config{Concerns: trapsApplication(&traps{}).Concerns, Functions: functions})
	for _, user := range []string{"ann", "bob"} {
		r.Put(&trapsv1.Account{Id: user, Owner: user, Town: "rome", Iban: user}, &trapsv1.Chair{Id: user, Holder: user, Hall: "a"})
	}
	r.Put(&trapsv1.Account{Id: "house", Balance: 100}, &trapsv1.Chair{Id: "free", Hall: "a", Price: 9})
	r.Put(&trapsv1.Poster{Id: "x"}, &trapsv1.Memo{Id: "x"}, &trapsv1.Prize{Id: "x", Game: "dice"}, &trapsv1.Tally{Id: "x"})
	r.Changes()
	return r
}

func seat(holder, id string) txn.TypedStep[*trapsv1.Chair] {
	return trapsv1.ChairUpdate(&trapsv1.Chair{Id: id, Holder: holder}, "holder")
}

func later[R proto.Message](s txn.TypedStep[R]) txn.Step {
	return txn.ScheduleCall(trapsv1.AccountConcern, "ann", "later", s.At(concerntest.Epoch().Add(time.Hour))).Step
}

func TestStepsHaveTheRightsOfTheirUser(t *testing.T) {
	const missing, denied = errcode.NotFound, errcode.PermissionDenied
	for name, c := range map[string]struct {
		step txn.Step
		want errcode.Code
	}{
		"read her own":                   {trapsv1.AccountRead("ann").Step, allowed},
		"read another's":                 {trapsv1.AccountRead("bob").Step, missing},
		"read with trust":                {trapsv1.AccountRead("bob").Trusted().Step, allowed},
		"read without an owner":          {trapsv1.AccountRead("house").Step, missing},
		"change without an owner":        {trapsv1.AccountUpdate(&trapsv1.Account{Id: "house"}, "balance").Step, missing},
		"take without an owner":          {trapsv1.AccountUpdate(&trapsv1.Account{Id: "house", Owner: "ann"}, "owner").Step, missing},
		"create without an owner":        {trapsv1.AccountCreate(&trapsv1.Account{Id: "new"}).Step, denied},
		"give up":                        {trapsv1.AccountUpdate(&trapsv1.Account{Id: "ann"}, "owner").Step, denied},
		"read what is public":            {trapsv1.PosterRead("x").Step, allowed},
		"change what is public":          {trapsv1.PosterUpdate(&trapsv1.Poster{Id: "x", Text: "mine"}, "text").Step, denied},
		"read without a rule":            {trapsv1.MemoRead("x").Step, missing},
		"read nothing without a rule":    {trapsv1.MemoRead("none").Step, missing},
		"change without a rule":          {trapsv1.MemoUpsert(&trapsv1.Memo{Id: "x", Text: "mine"}, "text").Step, denied},
		"change nothing without a rule":  {trapsv1.MemoUpdate(&trapsv1.Memo{Id: "none"}, "text").Step, denied},
		"create without a rule":          {trapsv1.MemoCreate(&trapsv1.Memo{Id: "new"}).Step, denied},
		"cancel a timer without a rule":  {txn.CancelCall(trapsv1.MemoConcern, "none", "later").Step, denied},
		"create again without a rule":    {trapsv1.MemoCreate(&trapsv1.Memo{Id: "x"}).Step, denied},
		"schedule without a rule":        {later(trapsv1.MemoCreate(&trapsv1.Memo{Id: "new"})), denied},
		"schedule a free one's delete":   {later(trapsv1.ChairDelete("free")), denied},
		"read with READ_ALL":             {trapsv1.PrizeRead("x").Step, allowed},
		"change with READ_ALL":           {trapsv1.PrizeDelete("x").Step, denied},
		"change with WRITE_ALL":          {trapsv1.TallyUpdate(&trapsv1.Tally{Id: "x", Total: 1}, "total").Step, allowed},
		"take what is claimable":         {seat("ann", "free").Step, allowed},
		"give it back":                   {seat("", "ann").Step, allowed},
		"take it for another":            {seat("bob", "free").Step, denied},
		"take it from another":           {seat("ann", "bob").Step, denied},
		"free another's":                 {seat("", "bob").Step, denied},
		"change it without taking it":    {trapsv1.ChairUpdate(&trapsv1.Chair{Id: "free"}, "price").Step, denied},
		"delete it":                      {trapsv1.ChairDelete("free").Step, denied},
		"create it without an owner":     {trapsv1.ChairCreate(&trapsv1.Chair{Id: "new"}).Step, denied},
		"cancel the timer of a free one": {txn.CancelCall(trapsv1.ChairConcern, "free", "later").Step, denied},
	} {
		t.Run(name, func(t *testing.T) {
			check := func(r *concerntest.Runner, s txn.Step) {
				t.Helper()
				err := runAs(t, r, teamUser("ann"), s)
				wantCode(t, err, c.want)
				wantRemedies(t, err)
				if changes := r.Changes(); err != nil && len(changes) > 0 {
					t.Errorf("the refused %s has changed %v", s, changes)
				}
			}
			check(newTraps(t), c.step)
			for _, f := range waysToCall(c.step) {
				check(newTraps(t, f), invoke(f).Step)
			}
		})
	}
}

func wantRemedies(t *testing.T, err error) {
	t.Helper()
	if err != nil && (!strings.Contains(err.Error(), "add Trusted() to") || !strings.Contains(err.Error(), "set functions: ")) {
		t.Errorf("the refusal %q lacks a remedy", err)
	}
}

// The functions ignore their errors, which must not save them from a refusal.
func TestFunctionsHaveTheRightsOfTheirUser(t *testing.T) {
	const missing, denied = errcode.NotFound, errcode.PermissionDenied
	for name, c := range map[string]struct {
		body func(txn.Tx)
		want errcode.Code
	}{
		"find a missing instance":  {func(tx txn.Tx) { _, _, _ = trapsv1.Accounts(tx).Find("none") }, allowed},
		"find a hidden instance":   {func(tx txn.Tx) { _, _, _ = trapsv1.Accounts(tx).Find("bob") }, missing},
		"find it with AsCaller":    {func(tx txn.Tx) { _, _, _ = trapsv1.Accounts(tx).AsCaller().Find("bob") }, allowed},
		"her own unique value":     {func(tx txn.Tx) { _, _ = trapsv1.Accounts(tx).ReadByIban("ann") }, allowed},
		"another's unique value":   {func(tx txn.Tx) { _, _, _ = trapsv1.Accounts(tx).FindByIban("bob") }, missing},
		"her own list":             {func(tx txn.Tx) { _, _ = trapsv1.Accounts(tx).OfOwner("ann").List() }, allowed},
		"another's keys":           {func(tx txn.Tx) { trapsv1.Accounts(tx).OfOwner("bob").Keys() }, denied},
		"another's keys, trusted":  {func(tx txn.Tx) { _, _ = trapsv1.Accounts(tx).Trusted().OfOwner("bob").List() }, allowed},
		"the count of a mixed one": {func(tx txn.Tx) { trapsv1.Accounts(tx).OfTown("rome").Count() }, denied},
		"a public list":            {func(tx txn.Tx) { _, _ = trapsv1.Chairs(tx).OfHall("a").List() }, allowed},
		"by a private field":       {func(tx txn.Tx) { trapsv1.Chairs(tx).OfHolder("bob").Count() }, denied},
		"a timer of what she has given back": {func(tx txn.Tx) {
			txn.Call(tx, seat("", "ann"))
			trapsv1.Chairs(tx).CancelCall("ann", "later")
		}, allowed},
		"a list with READ_ALL": {func(tx txn.Tx) { _, _ = trapsv1.Prizes(tx).OfGame("dice").List() }, allowed},
	} {
		t.Run(name, func(t *testing.T) {
			f := script("f", func(tx txn.Tx) error {
				c.body(tx)
				return nil
			})
			err := runAs(t, newTraps(t, f), teamUser("ann"), invoke(f).Step)
			wantCode(t, err, c.want)
			wantRemedies(t, err)
		})
	}
}

func TestOptionFunctionsDoesNotLoosenAsCaller(t *testing.T) {
	r := newTraps(t)
	r.Put(&trapsv1.Tally{Id: "hers", Owner: "ann"})
	give := trapsv1.TallyGive("hers", &trapsv1.Ref{Id: "bob"})
	wantCode(t, runAs(t, r, teamUser("ann"), give.AsCaller().Step), errcode.PermissionDenied)
	wantCode(t, runAs(t, r, teamUser("ann"), give.Step), allowed)
}

func TestHiddenInstanceIsNotAbsent(t *testing.T) {
	r, ann := newTraps(t), txn.WithCaller(t.Context(), teamUser("ann"))
	for id, want := range map[string]errcode.Code{"bob": errcode.NotFound, "none": allowed} {
		_, _, err := txn.Found(txn.Do(ann, r, trapsv1.AccountRead(id)))
		wantCode(t, err, want)
	}
}

func TestFunctionsOfAccountsWorkForEndUsers(t *testing.T) {
	app := platform.Application{Name: "traps"}
	accounts.Add(&app, accounts.Config{})
	f := script("f", func(tx txn.Tx) error {
		_, found, err := txn.Found(accounts.Read(tx, tx.Caller().Name))
		if found {
			t.Error("the account exists")
		}
		return err
	})
	r := concerntest.NewRunner(t, concerntest.Config{Concerns: app.Concerns, Functions: []txn.Function{f}})
	wantCode(t, runAs(t, r, teamUser("account|u"), invoke(f).Step), allowed)
}
