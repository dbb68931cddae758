package access

import (
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	studiov1 "github.com/rocketcycle/rocketcycle/test/internal/apps/studio/proto/studio/v1"
)

// tutor returns a tutor that belongs to alice, with the given text in each field that only she may see.
func tutor(t *testing.T, secret string) *studiov1.Tutor {
	t.Helper()
	account := &studiov1.Account{Bank: plainMarker, Number: secret}
	extra, err := anypb.New(account)
	if err != nil {
		t.Fatal(err)
	}
	return &studiov1.Tutor{
		Id: "t1", User: "alice", Phone: plainMarker, TaxNumber: secret, Fee: int64(len(secret)), Account: account,
		FormerAccounts: []*studiov1.Account{account}, Accounts: map[string]*studiov1.Account{"a": account}, Extra: extra,
	}
}

func TestOnlyOwnersSeeSensitiveFields(t *testing.T) {
	rules, err := access.NewRules(studiov1.NewTutor(nil))
	if err != nil {
		t.Fatal(err)
	}
	stored := tutor(t, ownerMarker)
	for name, want := range map[string]*studiov1.Tutor{"alice": tutor(t, ownerMarker), "bob": tutor(t, "")} {
		if got := rules.Filter(teamUser(name), stored); !proto.Equal(got, want) {
			t.Errorf("%s sees {%v}, want {%v}", name, got, want)
		}
	}
	if !proto.Equal(stored, tutor(t, ownerMarker)) {
		t.Errorf("the filter has modified its argument: %v", stored)
	}
}

func TestStepsInStudio(t *testing.T) {
	const ok, missing, denied = errcode.Code(0), errcode.NotFound, errcode.PermissionDenied
	scan := script("scan", func(tx txn.Tx) error {
		_, err := studiov1.Bookings(tx).AsCaller().OfOrg("yoga").Keys().Get()
		return err
	})
	createThenEdit := script("createThenEdit", func(tx txn.Tx) error {
		studiov1.Items(tx).AsCaller().Create(&studiov1.Item{Id: "i", Booking: "b1"})
		studiov1.Items(tx).Trusted().Update(&studiov1.Item{Id: "i", Name: "mat"}, "name")
		return nil
	})
	add := func(name string, items func(txn.Tx) studiov1.ItemCalls) txn.Function {
		return script(name, func(tx txn.Tx) error {
			items(tx).Create(&studiov1.Item{Id: "i", Buyer: tx.Caller().Name, Booking: "b1"})
			return nil
		})
	}
	addPlainly := add("addPlainly", studiov1.Items)
	addTrusted := add("addTrusted", func(tx txn.Tx) studiov1.ItemCalls { return studiov1.Items(tx).Trusted() })
	account := &studiov1.Account{Bank: "other"}
	// The users are the customer, a teacher, a cleaner and a stranger.
	users := [4]string{"alice", "tess", "carl", "mallory"}
	for name, c := range map[string]struct {
		step txn.Step
		want [4]errcode.Code
	}{
		"read": {studiov1.BookingRead("b1").AsCaller().Step, [4]errcode.Code{ok, ok, missing, missing}},
		"scan": {invoke(scan).Step, [4]errcode.Code{denied, ok, denied, denied}},
		"create": {
			studiov1.BookingCreate(&studiov1.Booking{Id: "new", Org: "yoga"}).AsCaller().Step, [4]errcode.Code{ok, ok, ok, ok},
		},
		"update": {
			studiov1.BookingUpdate(&studiov1.Booking{Id: "b1"}, "class").AsCaller().Step, [4]errcode.Code{ok, denied, missing, missing},
		},
		"delete": {studiov1.BookingDelete("b1").AsCaller().Step, [4]errcode.Code{ok, denied, missing, missing}},
		"refer to a booking": {
			studiov1.ItemCreate(&studiov1.Item{Id: "i", Booking: "b1"}).AsCaller().Step, [4]errcode.Code{ok, ok, missing, missing},
		},
		"refer to a cart of the tenant": {
			studiov1.ItemUpsert(&studiov1.Item{Id: "i", Cart: "c1"}, "cart").AsCaller().Step, [4]errcode.Code{missing, ok, ok, missing},
		},
		"refer, and then write again": {invoke(createThenEdit).Step, [4]errcode.Code{ok, ok, missing, missing}},
		"refer in a function":         {invoke(addPlainly).Step, [4]errcode.Code{ok, ok, missing, missing}},
		"refer in a trusted call":     {invoke(addTrusted).Step, [4]errcode.Code{ok, ok, ok, ok}},
		"update without AsCaller": {
			studiov1.BookingUpdate(&studiov1.Booking{Id: "b1"}, "class").Step, [4]errcode.Code{ok, denied, missing, missing},
		},
		"change a reference": {
			studiov1.ItemUpdate(&studiov1.Item{Id: "own", Cart: "c2"}, "cart").AsCaller().Step,
			[4]errcode.Code{missing, missing, missing, missing},
		},
		"keep a reference to a hidden parent": {
			studiov1.ItemUpdate(&studiov1.Item{Id: "own", Name: "mat"}, "name").AsCaller().Step,
			[4]errcode.Code{ok, missing, missing, missing},
		},
		"overwrite a hidden sensitive field": {
			studiov1.CartUpdate(&studiov1.Cart{Id: "c1", Account: account}, "account").AsCaller().Step,
			[4]errcode.Code{missing, denied, denied, missing},
		},
		"write next to a hidden sensitive field": {
			studiov1.CartUpdate(&studiov1.Cart{Id: "c1", Account: account}, "account.bank").AsCaller().Step,
			[4]errcode.Code{missing, ok, ok, missing},
		},
	} {
		t.Run(name, func(t *testing.T) {
			for i, user := range users {
				r := concerntest.NewRunner(t, concerntest.Config{
					Concerns: studioApplication(studio{}).Concerns, Functions: []txn.Function{scan, createThenEdit, addPlainly, addTrusted},
				})
				r.Put(staffer("tess", studiov1.Role_TEACHER), staffer("carl", studiov1.Role_CLEANER), booking("b1"),
					&studiov1.Cart{Id: "c1", Org: "yoga", Account: &studiov1.Account{Number: "1"}}, &studiov1.Cart{Id: "c2", Org: "other"},
					&studiov1.Item{Id: "own", Buyer: "alice", Cart: "c1"})
				_, err := r.Run(txn.WithCaller(t.Context(), teamUser(user)), c.step)
				if (err == nil) != (c.want[i] == ok) || err != nil && txn.CodeOf(err) != c.want[i] {
					t.Errorf("as %s: %v; want the code %v", user, err, c.want[i])
				}
			}
		})
	}
}

func TestReadersAndShownFieldsLoosenARule(t *testing.T) {
	terms := func(shown *string, roles ...string) []string {
		def := studiov1.NewBooking(bookings{})
		def.Visibility = &rkcyv1.Visibility{
			Owner: []string{"customer"}, Readers: &rkcyv1.Readers{Tenant: "org", Roles: roles}, Shows: shown,
		}
		rules, err := access.NewRules(def, studiov1.NewStaffer(nil))
		if err != nil {
			t.Fatal(err)
		}
		return rules.Concern(def.Name).Terms(def.New().ProtoReflect().Descriptor())
	}
	strict := terms(nil, "TEACHER")
	for _, loose := range [][]string{terms(nil, "TEACHER", "CLEANER"), terms(testkit.AllBut(&studiov1.Booking{}), "TEACHER")} {
		if access.Looser(loose, strict, nil) == nil || access.Looser(strict, loose, nil) != nil {
			t.Errorf("%v must be stricter than %v", strict, loose)
		}
	}
}
