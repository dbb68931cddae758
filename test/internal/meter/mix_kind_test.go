package meter

import (
	"math/rand/v2"
	"strings"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	ticketsv1 "github.com/rocketcycle/rocketcycle/examples/tickets/proto/tickets/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	teamv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/team/proto/team/v1"
)

// mixKind is a kind of request.
type mixKind struct {
	name    string
	request func(*rand.Rand) mixRequest
	// direct is false if the kind is meant to take the general path.
	direct bool
	// codes lists codes with which some of its requests must end.
	codes []errcode.Code
}

const committed errcode.Code = 0

func (a *mixApplication) add(name string, request func(*rand.Rand) mixRequest, codes ...errcode.Code) *mixKind {
	k := &mixKind{name: name, request: request, direct: true, codes: codes}
	a.kinds = append(a.kinds, k)
	return k
}

// anyCaller returns the request of staff or of an end user.
func anyCaller(random *rand.Rand, step txn.Step) mixRequest {
	users := append([]string{"", "", mixUsers[0]}, mixUsers...)
	return mixRequest{Request: Request{Step: step, User: users[random.IntN(len(users))]}}
}

// invoker registers a function, and returns a source of its requests.
func (a *mixApplication) invoker(f txn.Function) func(*rand.Rand) mixRequest {
	a.functions = append(a.functions, f)
	return func(random *rand.Rand) mixRequest {
		in := &mixInput{Id: mixKey("character", random.IntN(mixInstances)), Stamp: random.Int64()}
		step := txn.Invoke[*mixInput](f, in)
		if random.IntN(4) == 0 {
			step = step.Near(in.GetId())
		}
		return anyCaller(random, step.Step)
	}
}

func (a *mixApplication) addFunctionKinds() {
	var combinable []action
	for _, f := range []struct {
		name  string
		body  action
		codes []errcode.Code
	}{
		{"Trade", (*mixRun).trade, []errcode.Code{committed, errcode.PermissionDenied}},
		{"Edit", (*mixRun).edit, []errcode.Code{committed}},
		{"NewKey", (*mixRun).createWithNewKey, []errcode.Code{committed}},
		{"Delete", (*mixRun).deleteListed, []errcode.Code{committed}},
		{"Recreate", (*mixRun).recreate, []errcode.Code{committed}},
		{"Index", (*mixRun).reorderIndex, []errcode.Code{committed}},
		{"Unique", (*mixRun).rename, []errcode.Code{committed, errcode.AlreadyExists}},
		{"Reference", (*mixRun).refer, []errcode.Code{committed, errcode.FailedPrecondition}},
		{"Timer", (*mixRun).schedule, []errcode.Code{committed}},
		{"Event", (*mixRun).publish, []errcode.Code{committed}},
		{"Membership", (*mixRun).useMembership, []errcode.Code{committed, errcode.PermissionDenied}},
		{"AsCaller", (*mixRun).callAsCaller, []errcode.Code{committed, errcode.PermissionDenied}},
		{"Require", (*mixRun).require, []errcode.Code{committed, errcode.FailedPrecondition}},
		{"Read", (*mixRun).read, []errcode.Code{committed}},
		{"Misbehave", (*mixRun).misbehave, []errcode.Code{committed}},
		{"MishandleErrors", (*mixRun).mishandleErrors, []errcode.Code{committed, errcode.FailedPrecondition}},
	} {
		a.add(f.name, a.invoker(a.function(f.name, f.body)), f.codes...)
		combinable = append(combinable, f.body)
	}
	combine := a.invoker(a.function("Combine", func(r *mixRun) error {
		for range 2 + r.random.IntN(5) {
			_ = combinable[r.random.IntN(len(combinable))](r)
		}
		return nil
	}))
	a.add("Combine", combine, committed)
	a.add("Explain", adjusted(combine, func(t *rkcyv1.Transaction) { t.Explain = true }), errcode.Aborted)

	a.add("Bulk", a.invoker(a.function("Bulk", (*mixRun).writeInBulk)), committed)
	a.add("Refuse", a.invoker(a.function("Refuse", (*mixRun).refuse)), errcode.FailedPrecondition)
	panicking := a.invoker(a.function("Panic", (*mixRun).panicOrRecover))
	a.add("Panic", panicking, errcode.Internal).direct = false // only the general path reports the panic of a handler
	accept := func(t *rkcyv1.Transaction) { t.Accepted = true }
	a.add("Accepted", adjusted(combine, accept), committed)
	a.add("AcceptedPanic", adjusted(panicking, accept), errcode.Internal).direct = false
	invalidCall := a.invoker(a.function("InvalidCall", (*mixRun).callInvalidly))
	a.add("InvalidCall", invalidCall, errcode.InvalidArgument, errcode.Unimplemented)
	invalidText := a.invoker(a.function("InvalidText", (*mixRun).callWithInvalidText))
	a.add("InvalidText", invalidText, errcode.InvalidArgument).direct = false
}

func adjusted(request func(*rand.Rand) mixRequest, adjust func(*rkcyv1.Transaction)) func(*rand.Rand) mixRequest {
	return func(random *rand.Rand) mixRequest {
		r := request(random)
		r.adjust = adjust
		return r
	}
}

func (a *mixApplication) addRequestKinds() {
	readOnly := func(name string, body action) func(*rand.Rand) mixRequest {
		f := a.function(name, body)
		f.ReadOnly = true
		return a.invoker(f)
	}
	view := readOnly("View", (*mixRun).readAsMember)
	a.add("ReadOnly", view, committed)
	a.add("WriteInReadOnly", readOnly("WriteInReadOnly", (*mixRun).trade), errcode.InvalidArgument)
	a.add("Unrecorded", adjusted(view, func(t *rkcyv1.Transaction) { t.Idempotency, t.ReplyTo.AsksAgain = nil, true }), committed)
	for _, live := range []rkcyv1.LiveRun{rkcyv1.LiveRun_LIVE_RUN_FIRST, rkcyv1.LiveRun_LIVE_RUN_AGAIN, rkcyv1.LiveRun_LIVE_RUN_ONCE} {
		a.add(strings.ToLower(live.String()), adjusted(view, func(t *rkcyv1.Transaction) {
			t.Idempotency, t.Live = nil, live
			if t.GetEndUser() {
				t.Sharers = mixUsers
			}
		}), committed)
	}

	conditional := a.invoker(a.function("Conditional", (*mixRun).edit))
	a.add("Precondition", func(random *rand.Rand) mixRequest {
		r := conditional(random)
		r.Step.Precondition = anyPrecondition(random)
		return r
	}, committed, errcode.FailedPrecondition)

	a.add("Command", anyCommand, committed, errcode.NotFound, errcode.PermissionDenied)
	a.add("UnrulyCommand", func(random *rand.Rand) mixRequest {
		funds := misdeed(random.Int64N(int64(panics) + 1)).funds()
		return anyCaller(random, rpgv1.CharacterFund(mixKey("character", random.IntN(mixInstances)), funds).Step)
	}, committed, errcode.Internal)
	a.add("ExplainCommand", adjusted(anyCommand, func(t *rkcyv1.Transaction) { t.Explain = true }), errcode.Aborted)
	a.add("UnknownCommand", func(random *rand.Rand) mixRequest {
		r := anyCommand(random)
		r.Step.Command = "Unknown"
		return r
	}, errcode.Unimplemented)
	a.add("UnknownFunction", func(random *rand.Rand) mixRequest {
		return anyCaller(random, txn.Invoke[*mixInput](txn.Function{Name: "mix.v1.Mix.Unknown"}, &mixInput{}).Step)
	}, errcode.Unimplemented).direct = false
	a.add("Retry", func(*rand.Rand) mixRequest { return mixRequest{retries: true} }, committed).direct = false
}

// anyCommand returns the request for a single command.
func anyCommand(random *rand.Rand) mixRequest {
	key := func(prefix string) string { return mixKey(prefix, random.IntN(mixInstances)) }
	character, offer := key("character"), &rpgv1.Offer{Id: key("offer"), Sender: mixUsers[0]}
	steps := []txn.Step{
		rpgv1.CharacterRead(character).Step,
		rpgv1.CharacterFund(character, behaves.funds()).Step,
		rpgv1.CharacterDebitFunds(character, behaves.funds()).Step,
		rpgv1.CharacterUpdate(&rpgv1.Character{Id: character, Fullname: key("Updated ")}, "fullname").Step,
		rpgv1.CharacterFund(character, behaves.funds()).Require(anyPrecondition(random)).Step,
		rpgv1.PlayerUpdate(&rpgv1.Player{Id: key("player"), Username: key("name")}, "username").Step,
		rpgv1.OfferCreate(offer).Step,
		rpgv1.OfferUpsert(offer, "sender").Step,
		rpgv1.OfferDelete(offer.GetId()).Step,
		ticketsv1.SeatSell(key("seat"), &ticketsv1.Payment{Id: key("payment")}).Step,
		teamv1.DocUpdate(&teamv1.Doc{Id: mixDoc(random.IntN(mixInstances)).String(), Text: key("text")}, "text").Step,
	}
	step := steps[random.IntN(len(steps))]
	step.AsCaller = random.IntN(2) == 0
	return anyCaller(random, step)
}
