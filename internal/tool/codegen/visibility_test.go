package codegen_test

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/guarded"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func endUser(name, tenant string) txn.Caller {
	return txn.Caller{ID: "jwt:" + name, Name: name, Tenant: tenant, EndUser: true}
}

var (
	alice, mallory = endUser("alice", "north"), endUser("mallory", "north")
	// namesake has the name of alice in another tenant.
	namesake = endUser("alice", "south")
	staff    = txn.Caller{ID: "key:ops", Name: "ops"}
)

type heroes struct{}

func (heroes) Afford(_ concern.Context, h *guarded.Hero, in *guarded.Gold) (*guarded.Hero, error) {
	switch {
	case in.GetValue() < 0:
		return nil, txn.Errorf(errcode.InvalidArgument, "the amount is negative").With(errdetail.Public, "true")
	case h.GetGold() < in.GetValue():
		return nil, txn.Errorf(errcode.FailedPrecondition, "the hero has only %d gold", h.GetGold()).With("email", h.GetEmail())
	}
	return h, nil
}

// fortune is an amount that Spend refuses with the code of overload.
const fortune = 1 << 40

func (x heroes) Spend(ctx concern.Context, h *guarded.Hero, in *guarded.Gold) (*guarded.Hero, error) {
	if in.GetValue() >= fortune {
		return nil, txn.Errorf(errcode.ResourceExhausted, "the daily limit is %d", h.GetGold())
	}
	if _, err := x.Afford(ctx, h, in); err != nil {
		return nil, err
	}
	h.Gold -= in.GetValue()
	return h, nil
}

func (heroes) Count(_ concern.Context, h *guarded.Hero, _ *guarded.Gold) (*guarded.Gold, error) {
	return &guarded.Gold{Value: h.GetGold()}, nil
}

func (x heroes) Mail(call concern.Call, h *guarded.Hero, in *guarded.Gold) (*guarded.Hero, error) {
	h = proto.CloneOf(h)
	h.Name = call.Caller().Name
	return x.Afford(concern.Context{}, h, in)
}

type clubs struct{}

func (clubs) Visibility(c txn.Caller, club *guarded.Club) concern.Level {
	switch {
	case slices.Contains(club.GetMembers(), c.Name):
		return concern.Full
	case club.GetListed():
		return concern.Shared
	}
	return concern.None
}

func hero() *guarded.Hero {
	return &guarded.Hero{
		Id: "h", Owner: "alice", Guardian: "bob", Name: "Thora", Gold: 900, Email: "secret@example.com",
		Banner: &guarded.Hero_Title{Title: "Lady"},
	}
}

func maskedHero() *guarded.Hero {
	h := hero()
	h.Gold, h.Email = 0, ""
	return h
}

func diary() *guarded.Diary {
	return &guarded.Diary{Id: "d", Author: "alice", Realm: "north", Text: "secret"}
}

func ledger() *guarded.Ledger {
	return &guarded.Ledger{Id: "l", Realm: "north", Text: "a", Rating: "secret"}
}

// newGuild returns a runner with one instance of each Concern.
func newGuild(t *testing.T, functions ...txn.Function) *concerntest.Runner {
	t.Helper()
	r := concerntest.NewRunner(t, concerntest.Config{
		Concerns: []rkcyimpl.Concern{
			guarded.NewHero(heroes{}), guarded.NewDiary(nil), guarded.NewLedger(nil), guarded.NewClub(clubs{}), guarded.NewVault(nil),
		},
		Functions: append(guarded.NewGuild(nil).Functions, functions...),
	})
	r.Put(hero(), diary(), ledger(), &guarded.Vault{Id: "v", Hero: "h"},
		&guarded.Club{Id: "c", Members: []string{"alice"}, Password: "secret"})
	return r
}

// failure returns the error of a step without the id of its transaction, or "" if the step succeeds.
func failure(t *testing.T, r *concerntest.Runner, c txn.Caller, s txn.Step) string {
	t.Helper()
	_, err := r.Run(txn.WithCaller(t.Context(), c), s)
	if err == nil {
		return ""
	}
	e := txn.AsError(err)
	delete(e.Details, errdetail.TxnID)
	return e.Error()
}

func TestAsCallerEnforcesTheRule(t *testing.T) {
	const denied, notFound = errcode.PermissionDenied, errcode.NotFound
	gold := &guarded.Gold{Value: 1}
	for name, c := range map[string]struct {
		caller txn.Caller
		step   txn.Step
		want   errcode.Code
	}{
		"owner writes":             {alice, guarded.HeroSpend("h", gold).Step, 0},
		"second owner writes":      {endUser("bob", ""), guarded.HeroSpend("h", gold).Step, 0},
		"staff write":              {staff, guarded.HeroSpend("h", gold).Step, 0},
		"staff need no rule":       {staff, guarded.VaultDelete("v").Step, 0},
		"staff set any field":      {staff, guarded.HeroCreate(&guarded.Hero{Id: "n", Owner: "x", Gold: 5}).Step, 0},
		"outsider writes":          {mallory, guarded.HeroSpend("h", gold).Step, denied},
		"outsider deletes":         {mallory, guarded.HeroDelete("h").Step, denied},
		"outsider takes over":      {mallory, guarded.HeroUpdate(&guarded.Hero{Id: "h", Owner: "mallory"}, "owner").Step, denied},
		"owner counts":             {alice, guarded.HeroCount("h", gold).Step, 0},
		"outsider counts":          {mallory, guarded.HeroCount("h", gold).Step, denied},
		"outsider probes":          {mallory, guarded.HeroAfford("h", gold).Step, errcode.FailedPrecondition},
		"no rule":                  {alice, guarded.VaultRead("v").Step, notFound},
		"create without a rule":    {alice, guarded.VaultCreate(&guarded.Vault{Id: "v"}).Step, denied},
		"create with gold":         {alice, guarded.HeroCreate(&guarded.Hero{Id: "n", Gold: 5}).Step, denied},
		"create for another user":  {mallory, guarded.DiaryCreate(&guarded.Diary{Id: "n", Author: "alice"}).Step, denied},
		"create in another tenant": {alice, guarded.DiaryCreate(&guarded.Diary{Id: "n", Realm: "south"}).Step, denied},
		"create without a tenant":  {endUser("bob", ""), guarded.DiaryCreate(&guarded.Diary{Id: "n"}).Step, denied},
		"create over a hidden key": {mallory, guarded.DiaryCreate(&guarded.Diary{Id: "d"}).Step, errcode.AlreadyExists},
		"update gold":              {alice, guarded.HeroUpdate(&guarded.Hero{Id: "h", Gold: 1e6}, "name", "gold").Step, denied},
		"update through a oneof": {alice,
			guarded.HeroUpdate(&guarded.Hero{Id: "h", Banner: &guarded.Hero_Motto{Motto: "m"}}, "motto").Step, denied},
		"update an unknown field": {alice, guarded.HeroUpdate(&guarded.Hero{Id: "h"}, "mana").Step, errcode.InvalidArgument},
		"second owner takes over": {endUser("bob", ""),
			guarded.HeroUpdate(&guarded.Hero{Id: "h", Owner: "bob"}, "owner").Step, denied},
		"update keeps the owner":       {alice, guarded.DiaryUpdate(diary(), "author", "realm", "text").Step, 0},
		"update moves to a tenant":     {alice, guarded.DiaryUpdate(&guarded.Diary{Id: "d", Realm: "south"}, "realm").Step, denied},
		"namesake reads":               {namesake, guarded.DiaryRead("d").Step, notFound},
		"member writes":                {mallory, guarded.LedgerUpdate(&guarded.Ledger{Id: "l"}, "text").Step, 0},
		"member sets a private field":  {mallory, guarded.LedgerUpdate(ledger(), "rating").Step, denied},
		"other tenant writes":          {namesake, guarded.LedgerUpdate(&guarded.Ledger{Id: "l"}, "text").Step, notFound},
		"predicate admits":             {alice, guarded.ClubDelete("c").Step, 0},
		"predicate hides":              {mallory, guarded.ClubRead("c").Step, notFound},
		"predicate rejects the result": {alice, guarded.ClubUpdate(&guarded.Club{Id: "c", Listed: true}, "members", "listed").Step, denied},
		"page of an index": {alice, txn.Step{
			Concern: "hero_by_name", Key: "Thora", Command: txn.CommandRead, Access: rkcyv1.Access_ACCESS_READ,
		}, denied},
		"denial before precondition": {mallory, guarded.HeroSpend("h", gold).Require(&txn.Precondition{Absent: true}).Step, denied},
	} {
		t.Run(name, func(t *testing.T) {
			r := newGuild(t)
			c.step.AsCaller = true
			_, err := r.Run(txn.WithCaller(t.Context(), c.caller), c.step)
			if txn.CodeOf(err) != c.want {
				t.Fatalf("got %v, want %v", err, c.want)
			}
			if changes := r.Changes(); err != nil && len(changes) > 0 {
				t.Errorf("a rejected step has changed %v", changes)
			}
		})
	}
}

func TestAsCallerFillsInAndMasks(t *testing.T) {
	r := newGuild(t)
	concerntest.StartAs(t, r, alice, guarded.HeroRead("h").AsCaller()).Returns(hero())
	concerntest.StartAs(t, r, mallory, guarded.HeroRead("h").AsCaller()).Returns(maskedHero())
	concerntest.StartAs(t, r, mallory, guarded.HeroAfford("h", &guarded.Gold{}).AsCaller()).Returns(maskedHero())
	concerntest.StartAs(t, r, mallory, guarded.DiaryCreate(&guarded.Diary{Id: "n"}).AsCaller()).
		Returns(&guarded.Diary{Id: "n", Author: "mallory", Realm: "north"})

	// An update of all fields covers only those that the caller may set.
	concerntest.StartAs(t, r, mallory, guarded.LedgerUpdate(&guarded.Ledger{Id: "l", Text: "b", Rating: "top"}, txn.AllFields).AsCaller()).
		Returns(&guarded.Ledger{Id: "l", Realm: "north", Text: "b"})
	concerntest.Start(t, r, guarded.LedgerRead("l")).Returns(&guarded.Ledger{Id: "l", Realm: "north", Text: "b", Rating: "secret"})

	concerntest.Run(t, concerntest.Of(guarded.NewHero(heroes{})).Given(hero()).As(mallory),
		guarded.HeroDelete("h").AsCaller()).Rejected(errcode.PermissionDenied)
}

func TestEndUserMaySendBackWhatItHasRead(t *testing.T) {
	r := newGuild(t)
	edited := hero()
	edited.Name = "Brock"
	all := []string{"owner", "guardian", "name", "gold", "email", "motto", "title"}
	concerntest.StartAs(t, r, alice, guarded.HeroUpdate(edited, all...).AsCaller()).Returns(edited)
	concerntest.StartAs(t, r, alice, guarded.HeroUpdate(edited, "gold").AsCaller()).Returns(edited) // nothing is left to change

	// A member reads an empty rating. Neither the stored rating nor any other counts as unchanged.
	read := &guarded.Ledger{Id: "l", Realm: "north", Text: "b"}
	concerntest.StartAs(t, r, mallory, guarded.LedgerUpdate(read, "realm", "text", "rating").AsCaller()).Returns(read)
	concerntest.Start(t, r, guarded.LedgerRead("l")).Returns(&guarded.Ledger{Id: "l", Realm: "north", Text: "b", Rating: "secret"})
	guess := func(rating string) string {
		return failure(t, r, mallory, guarded.LedgerUpdate(&guarded.Ledger{Id: "l", Rating: rating}, "rating").AsCaller().Step)
	}
	if right, wrong := guess("secret"), guess("other"); right == "" || right != wrong {
		t.Errorf("the right guess gets %q, and a wrong one %q", right, wrong)
	}
}

func TestGeneratedMethodsRunAsCaller(t *testing.T) {
	e := edgetest.Start(t, edgetest.Config{
		Services: []service.Definition{guarded.NewGuild(nil)}, Runner: newGuild(t), RequireCredentials: true,
		Edge: edge.Config{Concerns: []rkcyimpl.Concern{guarded.NewRank(nil)}},
	})
	guild, ctx := guarded.NewGuildClient(e.As(e.Token(auth.Principal{Name: "mallory"})).GRPC()), t.Context()
	if got, err := guild.CreateHero(ctx, &guarded.Hero{Name: "Brock"}); err != nil || got.GetOwner() != "mallory" {
		t.Errorf("CreateHero returned %v, %v", got, err)
	}
	if got, err := guild.ReadHero(ctx, &guarded.Hero{Id: "h"}); err != nil || !proto.Equal(got, maskedHero()) {
		t.Errorf("ReadHero returned %v, %v", got, err)
	}
	for name, call := range map[string]func(context.Context) (*guarded.Hero, error){
		"UpdateHero": func(ctx context.Context) (*guarded.Hero, error) {
			return guild.UpdateHero(ctx, &guarded.UpdateHeroRequest{
				Hero: hero(), UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{"name"}},
			})
		},
		"DeleteHero": func(ctx context.Context) (*guarded.Hero, error) { return guild.DeleteHero(ctx, hero()) },
		"Spend": func(ctx context.Context) (*guarded.Hero, error) {
			return guild.Spend(ctx, &guarded.SpendRequest{Id: "h", Value: 900})
		},
	} {
		if _, err := call(ctx); status.Code(err) != codes.PermissionDenied {
			t.Errorf("%s returned %v", name, err)
		}
	}
}

func TestHiddenInstanceLooksMissing(t *testing.T) {
	// handled returns a response whose version would reveal the instance.
	handled := txn.NewFunction("handled", func(tx txn.Tx, in *guarded.Diary) (*guarded.Gold, error) {
		_, err := guarded.Diaries(tx).AsCaller().Read(in.GetId()).Get()
		return &guarded.Gold{Value: int64(txn.CodeOf(err))}, nil
	})
	// checked is trusted code that checks the caller itself, which happens after the request's precondition.
	checked := txn.NewFunction("checked", func(tx txn.Tx, in *guarded.Diary) (*guarded.Diary, error) {
		d, err := guarded.Diaries(tx).Trusted().Read(in.GetId()).Get()
		if err != nil || d.GetAuthor() == tx.Caller().Name {
			return d, err
		}
		return guarded.Diaries(tx).AsCaller().Read(in.GetId()).Get()
	})
	with, without := newGuild(t, handled, checked), newGuild(t, handled, checked)
	concerntest.Start(t, without, guarded.DiaryDelete("d")).Ok()
	for _, step := range []txn.Step{
		guarded.DiaryRead("d").AsCaller().Step, guarded.DiaryDelete("d").AsCaller().Step,
		guarded.DiaryUpdate(diary(), "nonsense").AsCaller().Step,
		txn.Invoke[*guarded.Diary](checked, diary()).Step,
	} {
		for _, step.Precondition = range []*txn.Precondition{
			nil, {Exists: true}, {Absent: true}, {Versions: []uint64{1}}, {Versions: []uint64{2}}, {OtherThan: []uint64{1}},
		} {
			if hidden, missing := failure(t, with, mallory, step), failure(t, without, mallory, step); hidden != missing || hidden == "" {
				t.Errorf("%s with precondition %v:\nhidden:  %s\nmissing: %s", step, step.Precondition, hidden, missing)
			}
		}
	}
	result, err := with.Run(txn.WithCaller(t.Context(), mallory), txn.Invoke[*guarded.Gold](handled, diary()).Step)
	if err != nil || result.Version != 0 {
		t.Errorf("a function that handles the error returned %+v, %v", result, err)
	}
}

// A client cannot use a precondition to make trusted code believe that a hidden instance is missing.
func TestPreconditionCannotHideInstanceFromFunction(t *testing.T) {
	absent := &txn.Precondition{Absent: true}
	unlessBanned := func(name string, read txn.TypedStep[*guarded.Vault], subject string) txn.Function {
		return txn.NewFunction(name, func(tx txn.Tx, in *guarded.Gold) (*guarded.Gold, error) {
			tx.About(guarded.VaultConcern, subject)
			if _, err := txn.Call(tx, read).Get(); txn.CodeOf(err) != errcode.NotFound {
				return nil, txn.Errorf(errcode.PermissionDenied, "banned")
			}
			_, err := guarded.Vaults(tx).Trusted().Create(&guarded.Vault{Id: "reward"}).Get()
			return in, err
		})
	}
	for _, f := range []txn.Function{
		unlessBanned("subject", guarded.VaultRead("v").Trusted(), "v"),
		unlessBanned("own precondition", guarded.VaultRead("v").Trusted().Require(absent), "reward"),
	} {
		r := newGuild(t, f)
		if failure(t, r, mallory, txn.Invoke[*guarded.Gold](f, &guarded.Gold{}).Require(absent).Step) == "" {
			t.Errorf("%s: the function took the instance for missing", f.Name)
		}
	}
}

func TestErrorsConcealHiddenValues(t *testing.T) {
	// Each function finds the hero in a vault, so the request does not contain its key.
	viaVault := func(name string, call func(tx txn.Tx, key string) error) txn.Function {
		return txn.NewFunction(name, func(tx txn.Tx, in *guarded.Gold) (*guarded.Gold, error) {
			v, err := guarded.Vaults(tx).Trusted().Read("v").Get()
			if err != nil {
				return nil, err
			}
			return in, call(tx, v.GetHero())
		})
	}
	spend := viaVault("spend", func(tx txn.Tx, key string) error {
		_, err := guarded.Heros(tx).Trusted().Spend(key, &guarded.Gold{Value: 1000}).Get()
		return err
	})
	require := viaVault("require", func(tx txn.Tx, key string) error {
		_, err := txn.Call(tx, guarded.VaultRead("v").Trusted().Require(&txn.Precondition{Absent: true})).Get()
		return err
	})
	duplicate := viaVault("duplicate", func(tx txn.Tx, key string) error {
		h, err := guarded.Heros(tx).Read(key).Get()
		guarded.Heros(tx).Trusted().Create(&guarded.Hero{Id: "copy", Email: h.GetEmail()})
		return err
	})
	mail := txn.NewSaga("mail", func(saga txn.Saga, _ *guarded.Gold) (*guarded.Hero, error) {
		return guarded.Heros(saga).Trusted().Mail("h", &guarded.Gold{Value: 1000}).Get()
	})
	r := newGuild(t, spend, require, duplicate, mail)
	for _, c := range []struct {
		f       txn.Function
		secrets []string
	}{
		{spend, []string{"900", "secret@", "key=h"}}, {mail, []string{"900", "secret@"}},
		{require, []string{"version 1", "version=1"}}, {duplicate, []string{"secret@"}},
	} {
		step := txn.Invoke[*guarded.Gold](c.f, &guarded.Gold{}).Step
		full, concealed := failure(t, r, staff, step), failure(t, r, mallory, step)
		code, _, _ := strings.Cut(full, ":")
		for _, secret := range c.secrets {
			if !strings.Contains(full, secret) || strings.Contains(concealed, secret) || !strings.HasPrefix(concealed, code) {
				t.Errorf("%s: %q must be only in the first error:\n%s\n%s", c.f.Name, secret, full, concealed)
			}
		}
	}
	concerntest.StartAs(t, r, alice, txn.Invoke[*guarded.Gold](spend, &guarded.Gold{})).Rejected(errcode.FailedPrecondition,
		"only 900 gold")
	concerntest.StartAs(t, r, mallory, guarded.HeroSpend("h", &guarded.Gold{Value: -1}).Trusted()).
		Rejected(errcode.InvalidArgument, "negative")
	concerntest.StartAs(t, r, mallory, guarded.HeroCreate(&guarded.Hero{Id: "n", Email: hero().GetEmail()}).AsCaller()).
		Rejected(errcode.AlreadyExists, hero().GetEmail()) // the caller has supplied the value
}

func TestConcealedErrorStaysFinal(t *testing.T) {
	spend := txn.NewFunction("spend", func(tx txn.Tx, in *guarded.Gold) (*guarded.Hero, error) {
		return guarded.Heros(tx).Trusted().Spend("h", in).Get()
	})
	step := txn.Invoke[*guarded.Hero](spend, &guarded.Gold{Value: fortune}).Step
	if got := failure(t, newGuild(t, spend), mallory, step); strings.Contains(got, "limit") || !strings.Contains(got, "no_retry=true") {
		t.Errorf("got %s", got)
	}
}

func TestSagaStepsRunAsCaller(t *testing.T) {
	mail := txn.NewSaga("mail", func(saga txn.Saga, in *guarded.Gold) (*guarded.Hero, error) {
		if err := saga.Sleep(time.Hour); err != nil {
			return nil, err
		}
		return guarded.Heros(saga).AsCaller().Mail("h", in).Get()
	})
	undone := txn.NewSaga("undone", func(saga txn.Saga, _ *guarded.Gold) (*guarded.Gold, error) {
		guarded.Ledgers(saga).AsCaller().Delete("l")
		return nil, txn.Errorf(errcode.Aborted, "on purpose")
	})
	r := newGuild(t, mail, undone)
	step := txn.Invoke[*guarded.Hero](mail, &guarded.Gold{})
	own, foreign := concerntest.StartAs(t, r, alice, step), concerntest.StartAs(t, r, mallory, step)
	r.Advance(time.Hour)
	foreign.Rejected(errcode.PermissionDenied)
	if h, err := own.Result(); err != nil || h.GetName() != "alice" {
		t.Errorf("the external call did not see its caller: %v, %v", h, err)
	}

	// The compensation restores the private field, which the caller does not see.
	concerntest.StartAs(t, r, mallory, txn.Invoke[*guarded.Gold](undone, &guarded.Gold{})).Rejected(errcode.Aborted)
	concerntest.Start(t, r, guarded.LedgerRead("l")).Returns(ledger())
}

// A saga that awaits a masked or hidden instance sleeps until the instance changes, although what it has read differs
// from what is stored.
func TestAwaitAsCallerSleeps(t *testing.T) {
	runs := 0
	await := txn.NewSaga("await", func(saga txn.Saga, _ *guarded.Gold) (*guarded.Diary, error) {
		runs++
		if runs > 100 {
			return nil, txn.Errorf(errcode.Internal, "the saga spins")
		}
		if _, err := txn.Await(saga, guarded.HeroRead("h").AsCaller(), time.Hour,
			func(h *guarded.Hero) bool { return h.GetName() == "ready" }); err != nil {
			return nil, err
		}
		return txn.Await(saga, guarded.DiaryRead("d").AsCaller(), time.Hour, nil)
	})
	r := newGuild(t, await)
	saga := concerntest.StartAs(t, r, mallory, txn.Invoke[*guarded.Diary](await, &guarded.Gold{})).Waiting()
	concerntest.Start(t, r, guarded.HeroUpdate(&guarded.Hero{Id: "h", Name: "ready"}, "name")).Ok()
	saga.Waiting()
	concerntest.Start(t, r, guarded.DiaryUpdate(&guarded.Diary{Id: "d", Author: "mallory"}, "author")).Ok()
	saga.Ok()
}

func TestInvalidVisibilityIsRejected(t *testing.T) {
	source := func(options, rpc string) string {
		if !strings.Contains(options, "config") {
			options = "functions: BY_RULE " + options
		}
		return header + `import "rkcy/edge/v1/options.proto"; message Cart { option (rkcy.v1.concern) = {` + options + `};
			string id = 1 [(rkcy.v1.field).key = true]; string user = 2; int64 total = 3; repeated string friends = 4; string realm = 5; }
			service S { rpc F(Cart) returns (Cart) { ` + rpc + ` } }`
	}
	rule := func(text string) string { return source("visibility: {"+text+"}", "") }
	members := func(membership, visibility string) string {
		return strings.Replace(source("membership: {"+membership+"}, visibility: {"+visibility+"}", ""), ".key = true",
			` = {key: true, column: [{name: "org", type: "text"}, {name: "who", type: "text"}]}`, 1)
	}
	const membership = `tenant: "org", user: "who", role: "realm"`
	const open = "option (rkcy.edge.v1.method).end_users = true; "
	const anonymous = "option (rkcy.edge.v1.method).anonymous = true; "
	for text, want := range map[string]string{
		rule(``):                              "shows no instance to any end user",
		rule(`shows: "total"`):                "shows no instance to any end user",
		rule(`owner: "usr"`):                  `visibility.owner names "usr", which is not a top-level field of Cart`,
		rule(`owner: "user", writable: "x"`):  `visibility.writable names "x"`,
		rule(`owner: ["user", "user"]`):       `names "user" twice`,
		rule(`owner: "total"`):                "is not a single string",
		rule(`tenant: "friends"`):             "is not a single string",
		rule(`owner: "user", tenant: "user"`): "both owner and tenant",
		rule(`public: true, shows: "totl"`):   `visibility.shows names "totl"`,
		rule(`public: true, shows: "total,"`): `visibility.shows names ""`,

		rule(`owner: "user", roles: "admin"`):                                 "set visibility.tenant",
		rule(`tenant: "realm", public: true, write_roles: "admin"`):           "lets nobody write",
		members(`tenant: "org", user: "user", role: "realm"`, "public: true"): "the two columns of the key",
		members(`tenant: "org", user: "who", role: "total"`, "public: true"):  "an enum or string field",
		members(membership, `tenant: "who", public: true`):                    "the same as membership.tenant",
		members(membership, `tenant: "org"`):                                  "give themselves any role",
		members(membership, `owner: "user"`):                                  "give themselves any role",

		rule(`owner: "user", readers: {tenant: "realm"}`):                           "needs a tenant and roles",
		rule(`owner: "user", readers: {tenant: "relm", roles: "a"}`):                `visibility.readers.tenant names "relm"`,
		rule(`tenant: "realm", readers: {tenant: "realm", roles: "a"}`):             "needs owner without public",
		rule(`owner: "user", tenant: "id", readers: {tenant: "realm", roles: "a"}`): "the same as visibility.tenant",
		rule(`public: true, owner: "user", private: ["total", "user"]`):             `with shows: "friends, realm"`,
		rule(`public: true, shows: "total.*"`):                                      "has no sensitive value",

		source(`index: {name: "x", where: "total = 1 AND user = a OR user = b"}`, ""): "mixes AND and OR",

		strings.Replace(source(`visibility: {owner: "user", writable: "realm"}`, open+"option (rkcy.v1.crud) = CREATE;"),
			"realm = 5; }", `realm = 5 [(rkcy.v1.field).refers_to = "Realm"]; }
			message Realm { option (rkcy.v1.concern).functions = BY_RULE;
			string id = 1 [(rkcy.v1.field).key = true]; }`, 1): "they see no Realm",

		source(`config: true, visibility: {custom: true}`, ""): "needs a handler",

		strings.Replace(rule(`owner: "user"`), "user = 2", "user = 2 [(rkcy.v1.field).transient = true]", 1): "must be stored",

		source("", open+"option (rkcy.v1.crud) = READ;"):                             "Cart has no visibility rule",
		source("visibility: {public: true}", open+"option (rkcy.v1.crud) = DELETE;"): "lets them only read",
		source(`visibility: {owner: "user"}`,
			open+"option (rkcy.v1.crud) = CREATE;"): "list the fields that they may set in visibility.writable",

		source("", open+"option (rkcy.v1.function) = {};"): "every response would be hidden",
		source("", open): "every response would be hidden",

		strings.Replace(source("", "option (rkcy.v1.function) = {};"), "realm", "new_password", 1): "Cart.new_password is a password",

		source(`visibility: {public: true}`, anonymous):                                 "their responses would be hidden",
		source(`visibility: {public: true}`, anonymous+"option (rkcy.v1.crud) = READ;"): "they see no Cart, so their calls would fail",
		source(`visibility: {public: true, anonymous: true, owner: "user"}`,
			anonymous+"option (rkcy.v1.crud) = DELETE;"): "anonymous users own no Cart",

		source("", "option (rkcy.v1.function).rights = CALLER; option (rkcy.edge.v1.method) = {internal: true, end_users: true};"): "" +
			"no client can call an internal rpc",
		source("", `option (rkcy.v1.function) = {}; option (rkcy.edge.v1.method) = {permission: "ban", internal: true};`): "" +
			"a permission restricts only staff",
		source("", `option (rkcy.v1.function) = {}; option (rkcy.edge.v1.method).permission = "ban users";`): "" +
			"is not valid for a permission",
		strings.Replace(source("visibility: {public: true}", open), "functions: BY_RULE", "", 1): "say what functions may do with them",
		source("config: true, functions: READ_ALL", ""):                                          "only handlers read a config Concern",
		rule(`public: true, claimable: true`):                                                    "claimable",
		source("", "option (rkcy.v1.function).rights = SYSTEM;"):                                 "a client must not call",
		source(`visibility: {owner: "user"}`, "option (rkcy.v1.function) = {}; option (rkcy.edge.v1.method).internal = true; }\n"+
			"rpc G(Cart) returns (Cart) { "+open): "say whose rights it has",
	} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, "shop.proto"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := generate(t, dir, "shop.proto"); err == nil || !strings.Contains(err.Error(), want) ||
			strings.Contains(err.Error(), "\n") {
			t.Errorf("%s\ngot %v\nwant one error with %q", text, err, want)
		}
	}
}
