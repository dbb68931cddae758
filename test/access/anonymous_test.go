package access

import (
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	officev1 "github.com/rocketcycle/rocketcycle/test/internal/apps/office/proto/office/v1"
)

// Boards are open to anonymous users. Notes are public only to those who have signed in, even if they are pinned to a board.
func TestAnonymousUserReadsOnlyWhatIsOpenToIt(t *testing.T) {
	const publicMarker = "FOREVERYONE"
	app := officeApplication()
	for i, c := range app.Concerns {
		switch c.Name {
		case officev1.BoardConcern:
			app.Concerns[i].Visibility = &rkcyv1.Visibility{
				Public: true, Anonymous: true, Owner: []string{"tenant"}, Shows: testkit.AllBut(c.New(), "rating"),
			}
		case officev1.NoteConcern:
			app.Concerns[i].Visibility = &rkcyv1.Visibility{Public: true}
		}
	}
	w := start(t, platformtest.Config{Application: app}, "mallory")
	pinned, err := anypb.New(run(w, officev1.NoteCreate(newNote("key1"))))
	if err != nil {
		t.Fatal(err)
	}
	run(w, officev1.BoardCreate(&officev1.Board{Id: "key1", Topic: publicMarker, Rating: staffMarker, Pinned: pinned}))

	anonymous := w.callers[0]
	for _, p := range readProbes(stored{concern: officev1.BoardConcern, key: "key1", filter: "id = key1"}) {
		for _, via := range protocols() {
			if !via.carries(method(p.path)) {
				continue
			}
			for _, who := range []caller{anonymous, {label: "a forger", token: "forged"}} {
				c := &call{method: method(p.path), request: p.request(), enough: p.enough}
				st := w.send(t, via, who, c)
				want := codes.OK
				if who.token != "" || via.name == "call stream" {
					want = codes.Unauthenticated
				}
				if st.Code() != want || c.has(publicMarker) != (want == codes.OK) {
					t.Errorf("%s on %s as %s: %v, %q", p.path, via.name, who.label, st.Err(), &c.received)
				}
			}
		}
	}

	w.callers = []caller{anonymous} // try expects Unauthenticated for it
	for _, m := range w.methods(t) {
		w.try(t, m, probe{request: fixed(filled(m.Input(), officev1.NoteConcern, 2)), enough: first})
	}
}
