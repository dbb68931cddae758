package access

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	officev1 "github.com/rocketcycle/rocketcycle/test/internal/apps/office/proto/office/v1"
	studiov1 "github.com/rocketcycle/rocketcycle/test/internal/apps/studio/proto/studio/v1"
	teamv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/team/proto/team/v1"
)

func appendText(n *officev1.Note) error {
	n.Text += "x"
	return nil
}

func TestEditStoresWhatHasChanged(t *testing.T) {
	f := script("edit", func(tx txn.Tx) error {
		notes := officev1.Notes(tx)
		notes.Edit("ann", appendText)
		notes.Edit("ann", func(n *officev1.Note) error {
			n.Alias = ""
			notes.CancelCall("ann", "later")
			return appendText(n)
		})
		notes.Edit("free", func(*officev1.Note) error { return nil })
		_, err := notes.Trusted().ByText("xx").First()
		return err
	})
	r := newDesks(t, f)
	r.Put(&officev1.Note{Id: "ann", Owner: "ann", Tenant: "acme", Alias: "old"})
	r.Changes()
	concerntest.StartAs(t, r, teamUser("ann"), invoke(f)).Ok()
	want := &officev1.Note{Id: "ann", Owner: "ann", Tenant: "acme", Text: "xx"}
	if got := r.Instance(officev1.NoteConcern, "ann"); !proto.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	if changes := r.Changes(); slices.ContainsFunc(changes, func(c concerntest.Change) bool { return c.Key == "free" }) {
		t.Errorf("an edit that changes nothing has written: %v", changes)
	}
}

func TestEditThatFailsAbortsUnlessHandled(t *testing.T) {
	refuse := func(*officev1.Note) error { return txn.Errorf(errcode.FailedPrecondition, "refused") }
	for name, c := range map[string]struct {
		edit    func(notes officev1.NoteCalls) txn.Future[*officev1.Note]
		want    errcode.Code
		handled errcode.Code
	}{
		"missing instance": {
			func(notes officev1.NoteCalls) txn.Future[*officev1.Note] { return notes.Edit("none", appendText) },
			errcode.NotFound, allowed,
		},
		"callback refuses": {
			func(notes officev1.NoteCalls) txn.Future[*officev1.Note] { return notes.Edit("ann", refuse) },
			errcode.FailedPrecondition, allowed,
		},
		// The callback's error could quote the stranger's data.
		"a stranger's, before the callback": {
			func(notes officev1.NoteCalls) txn.Future[*officev1.Note] { return notes.Edit("bob", refuse) },
			errcode.NotFound, errcode.NotFound,
		},
		"key changes": {
			func(notes officev1.NoteCalls) txn.Future[*officev1.Note] {
				return notes.Edit("ann", func(n *officev1.Note) error {
					n.Id = "free"
					return nil
				})
			},
			errcode.InvalidArgument, allowed,
		},
		"nested edit of the same instance": {
			func(notes officev1.NoteCalls) txn.Future[*officev1.Note] {
				return notes.Edit("ann", func(n *officev1.Note) error {
					notes.Edit("ann", appendText)
					return appendText(n)
				})
			},
			errcode.Internal, allowed,
		},
	} {
		t.Run(name, func(t *testing.T) {
			ignores := script("ignores", func(tx txn.Tx) error {
				c.edit(officev1.Notes(tx))
				txn.Call(tx, rewriteNote("free"))
				return nil
			})
			handles := script("handles", func(tx txn.Tx) error {
				if _, err := c.edit(officev1.Notes(tx)).Get(); txn.CodeOf(err) != c.want {
					return txn.Errorf(errcode.Unimplemented, "got %v", err)
				}
				return nil
			})
			r := newDesks(t, ignores, handles)
			wantCode(t, runAs(t, r, teamUser("ann"), invoke(ignores).Step), c.want)
			if changes := r.Changes(); len(changes) > 0 {
				t.Errorf("the transaction has changed %v", changes)
			}
			wantCode(t, runAs(t, r, teamUser("ann"), invoke(handles).Step), c.handled)
		})
	}
}

func TestEditHasTheChecksOfUpdate(t *testing.T) {
	rate := script("rate", func(tx txn.Tx) error {
		officev1.Boards(tx).AsCaller().Edit("board", func(b *officev1.Board) error {
			if b.GetRating() != "" {
				return txn.Errorf(errcode.Internal, "the caller sees a private field")
			}
			b.Rating = "best"
			return nil
		})
		return nil
	})
	give := script("give", func(tx txn.Tx) error {
		officev1.Notes(tx).Edit("ann", func(n *officev1.Note) error {
			n.Owner = "bob"
			return nil
		})
		return nil
	})
	gift := script("gift", func(tx txn.Tx) error {
		officev1.Notes(tx).Trusted().Edit("bob", appendText)
		return nil
	})
	saga := txn.NewSaga("saga", func(saga txn.Saga, in *teamv1.Ref) (*teamv1.Ref, error) {
		officev1.Notes(saga).Edit("ann", appendText)
		return in, nil
	})
	r, ann := newDesks(t, rate, give, gift, saga), teamUser("ann")
	r.Put(&officev1.Board{Id: "board", Tenant: "acme", Rating: "poor"})
	concerntest.StartAs(t, r, ann, invoke(rate)).Rejected(errcode.PermissionDenied, "rating")
	concerntest.StartAs(t, r, ann, invoke(give)).Rejected(errcode.PermissionDenied, "would not belong")
	concerntest.StartAs(t, r, ann, invoke(gift)).Ok()
	concerntest.StartAs(t, r, ann, invoke(saga)).Rejected(errcode.InvalidArgument, "a saga cannot use Edit")
}

// A teacher may change the bank of an account, but not its number, which is sensitive.
func TestEditStoresOnlyTheNestedFieldThatHasChanged(t *testing.T) {
	f := script("edit", func(tx txn.Tx) error {
		studiov1.Carts(tx).AsCaller().Edit("c1", func(c *studiov1.Cart) error {
			c.Account.Bank = "other"
			return nil
		})
		return nil
	})
	r := concerntest.NewRunner(t, concerntest.Config{Concerns: studioApplication(studio{}).Concerns, Functions: []txn.Function{f}})
	r.Put(staffer("tess", studiov1.Role_TEACHER), &studiov1.Cart{Id: "c1", Org: "yoga", Account: &studiov1.Account{Number: "1"}})
	concerntest.StartAs(t, r, teamUser("tess"), invoke(f)).Ok()
	want := &studiov1.Cart{Id: "c1", Org: "yoga", Account: &studiov1.Account{Number: "1", Bank: "other"}}
	if got := r.Instance(studiov1.CartConcern, "c1"); !proto.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestFindReportsAbsence(t *testing.T) {
	find := txn.NewFunction("find", func(tx txn.Tx, in *teamv1.Ref) (*teamv1.Ref, error) {
		notes, out := officev1.Notes(tx), &teamv1.Ref{}
		for _, read := range []func() (*officev1.Note, bool, error){
			func() (*officev1.Note, bool, error) { return notes.Find(in.GetId()) },
			func() (*officev1.Note, bool, error) { return notes.FindByAlias(in.GetId()) },
			notes.ByText(in.GetId()).FindFirst,
		} {
			n, found, err := read()
			if err != nil {
				return nil, err
			}
			out.Id += map[bool]string{true: "+", false: "-"}[found] + n.GetId()
		}
		return out, nil
	})
	r := newDesks(t, find)
	r.Put(&officev1.Note{Id: "x", Alias: "x", Text: "x"})
	for key, want := range map[string]string{"x": "+x+x+x", "y": "---"} {
		concerntest.Start(t, r, txn.Invoke[*teamv1.Ref](find, &teamv1.Ref{Id: key})).Returns(&teamv1.Ref{Id: want})
	}
}
