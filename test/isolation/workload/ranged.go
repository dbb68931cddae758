package workload

import (
	"fmt"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/isolation"
)

// A ranged list is a list of a secondary index. Each of its values is an instance of the Concern element, whose key is
// "list/value", and whose only path is its position. An append counts the list and creates an element, and a read scans
// it, so a phantom appears to the checker as an anomaly on a list.
const (
	element      = "element"
	elementIndex = "element_by_list"
	perRangedKey = 20
)

func isRanged(o isolation.Object) bool { return o.Concern == element }

// elementOrder sorts by position. Its sort keys are so long that a page holds only a few.
type elementOrder struct{ rkcyimpl.Sorter }

func (elementOrder) Order(m proto.Message) []byte {
	return fmt.Appendf(nil, "%0600s", m.(*instance).GetPaths()[0])
}

// definitions returns all Concerns of the workload.
func definitions() (all []rkcyimpl.Concern) {
	for _, name := range concerns {
		all = append(all, definition(name))
	}
	d := definition(element)
	d.Indexes = []rkcyimpl.Index{{Name: elementIndex, Order: elementOrder{}.Order, Value: func(m proto.Message) string {
		list, _, _ := strings.Cut(d.KeyOf(m), "/")
		return list
	}}}
	return append(all, d, datamodel.IndexConcern(d.Indexes[0], d))
}

// accessRanged makes a step on a ranged list, and sets its result.
func accessRanged(tx txn.Tx, s *isolation.Step) error {
	list := rkcyimpl.NewRange[struct{}](tx, rkcyimpl.Source[string, *instance]{
		Concern: element, Index: elementIndex, Sorter: elementOrder{},
		Read: func(key string) txn.TypedStep[*instance] {
			return rkcyimpl.NewStep(element, key, txn.CommandRead, rkcyv1.Access_ACCESS_READ, nil, newInstance)
		},
	}, s.Object.Key)
	if s.Verb == isolation.Append {
		n, err := list.Count().Get()
		if err != nil {
			return err
		}
		key := fmt.Sprint(s.Object.Key, "/", s.Value)
		txn.Call(tx, rkcyimpl.NewStep(element, key, txn.CommandCreate, rkcyv1.Access_ACCESS_WRITE,
			&instance{Value: []byte(key), Paths: []string{strconv.Itoa(n)}}, newInstance))
		return nil
	}
	for m, err := range list.All() {
		if err != nil {
			return err
		}
		_, text, _ := strings.Cut(string(m.GetValue()), "/")
		value, err := strconv.ParseInt(text, 10, 64)
		if err != nil {
			return err
		}
		s.Seen = append(s.Seen, value)
	}
	return nil
}
