package push_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/push"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// owned is a service with one instance, which has an owner and a private field. Use it in a synctest bubble.
type owned struct {
	t       *testing.T
	log     *fakeLog
	service *push.Service
}

const secret = "SECRET"

func newOwned(t *testing.T, public bool) *owned {
	t.Helper()
	rules, err := access.NewRules(rkcyimpl.Concern{
		Name: "a", New: func() proto.Message { return &rkcyv1.UniqueEntry{} },
		Visibility: &rkcyv1.Visibility{Public: public, Owner: []string{"owner"}, Shows: new("owner")},
	})
	if err != nil {
		t.Fatal(err)
	}
	o := &owned{t: t, log: newLog()}
	o.service = newService(t, o.log, func(c *push.Config) { c.Rules = rules })
	return o
}

// set changes the instance, and waits until that is published. Version 0 is a deletion.
func (o *owned) set(version uint64, owner string) {
	value, err := proto.Marshal(&rkcyv1.UniqueEntry{Owner: owner, Value: secret})
	if err != nil {
		o.t.Fatal(err)
	}
	instance := &rkcyv1.Instance{Version: version, Value: value}
	o.log.processor.store("k", instance)
	o.log.flush(o.t, "k", instance)
	time.Sleep(2 * time.Second)
}

func (o *owned) subscribe(name string, in *edgev1.SubscribeRequest) *subscription {
	in.Concern, in.Key = "a", "k"
	return subscribeAs(o.t, o.service, txn.Caller{ID: "jwt:" + name, Name: name, EndUser: true}, in)
}

// sees checks the next event, and whether it has the private field.
func (w *subscription) sees(event string, full bool) {
	w.t.Helper()
	w.want(event)
	if strings.Contains(string(w.last.GetInstance().GetValue()), secret) != full {
		w.t.Errorf("%v; want private data: %v", w.last, full)
	}
}

func TestSubscribersOfOneChangeGetTheirOwnViews(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := newOwned(t, true)
		o.set(1, "ann")
		ann, bob := o.subscribe("ann", &edgev1.SubscribeRequest{}), o.subscribe("bob", &edgev1.SubscribeRequest{})
		brief := o.subscribe("cat", &edgev1.SubscribeRequest{Content: edgev1.SubscribeRequest_VERSION})
		staff := subscribe(t, o.service, &edgev1.SubscribeRequest{Concern: "a", Key: "k"})
		for i, event := range []string{"CURRENT 1", "CHANGED 2"} {
			ann.sees(event, true)
			bob.sees(event, false)
			staff.sees(event, true)
			brief.sees(event, false)
			if brief.last.GetInstance() != nil || bob.last.GetInstance() == nil {
				t.Errorf("VERSION: %v; STATE: %v", brief.last, bob.last)
			}
			o.set(uint64(i)+2, []string{"ann", "bob"}[i])
		}
		ann.sees("CHANGED 3", false)
		bob.sees("CHANGED 3", true)
		brief.sees("CHANGED 3", false)
	})
}

func TestTransferLooksLikeDeletion(t *testing.T) {
	var last []*edgev1.InstanceEvent
	for _, version := range []uint64{2, 0} {
		synctest.Test(t, func(t *testing.T) {
			o := newOwned(t, false)
			o.set(1, "ann")
			ann := o.subscribe("ann", &edgev1.SubscribeRequest{})
			ann.sees("CURRENT 1", true)
			o.set(version, "bob")
			ann.sees("CHANGED 0", false)
			last = append(last, ann.last)
			o.set(3, "ann")
			ann.sees("CHANGED 3", true)
		})
	}
	if len(last) == 2 && !proto.Equal(last[0], last[1]) {
		t.Errorf("after a transfer: %v\nafter a deletion: %v", last[0], last[1])
	}
}

func TestInvisibleChangesProduceNoEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := newOwned(t, false)
		o.set(1, "ann")
		bob := o.subscribe("bob", &edgev1.SubscribeRequest{Content: edgev1.SubscribeRequest_VERSION})
		bob.sees("CURRENT 0", false)
		o.set(2, "ann")
		o.set(0, "")
		o.set(1, "ann")
		o.set(2, "ann")
		o.set(3, "bob")
		bob.want("CHANGED 3")
	})
}
