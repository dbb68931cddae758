package concern

import (
	"iter"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Range is a part of the ordered list that a secondary index holds for one value. A transaction function gets it
// from the index's generated method, such as Seats(tx).ByShowId(id). K is the type of the keys, M that of the instances,
// and B that of the first field that orders the list. Only the platform implements it.
//
// The methods that return a Range narrow a copy, and may be called in any order: the bounds and the cursor apply first,
// then Skip, and then Limit. The other methods make calls of the transaction. They reflect its earlier calls, and take a
// shared lock on the whole list, so no other transaction can add, move or remove an entry until this one ends.
type Range[K any, M proto.Message, B any] interface {
	// AtLeast keeps the instances whose first ordering field is greater than or equal to v, whatever the direction of that
	// field. An unset field counts as its zero value. No bound includes an unset time, UUID or PostgreSQL enum.
	AtLeast(v B) Range[K, M, B]
	// AtMost keeps the instances whose first ordering field is less than or equal to v.
	AtMost(v B) Range[K, M, B]
	// Above keeps the instances whose first ordering field is greater than v.
	Above(v B) Range[K, M, B]
	// Below keeps the instances whose first ordering field is less than v.
	Below(v B) Range[K, M, B]
	// Reverse reverses the order.
	Reverse() Range[K, M, B]
	// Skip omits the first n instances. Its cost does not depend on n.
	Skip(n int) Range[K, M, B]
	// Limit keeps at most n instances.
	Limit(n int) Range[K, M, B]
	// Cursor returns the position of an instance, for use with After in this or a later transaction. It is not encrypted,
	// so it reveals the instance's key and ordering fields.
	Cursor(instance M) string
	// After keeps the instances that follow a cursor in the order of the range, even if the cursor's instance has since
	// been moved or deleted. The empty cursor precedes all instances.
	After(cursor string) Range[K, M, B]
	// Count returns the number of instances in O(log n), without reading them.
	Count() txn.Future[int]
	// Keys returns the keys of the instances, without reading them. It fails with errcode.InvalidArgument if there are
	// more than 16,384.
	Keys() txn.Future[[]K]
	// All iterates over the instances. It reads at most twice as many as the loop consumes. An error ends the iteration, and
	// the function must return it.
	//
	// The loop may create, change and delete any instance. Each iteration yields the next instance in the list as it then
	// is, so the loop also meets the instances that it has put ahead of itself. It never meets an instance twice.
	//
	// A saga cannot use All, List, First, FindFirst or At, because other transactions run between its calls.
	All() iter.Seq2[M, error]
	// List reads all instances at once. An empty range is not an error.
	List() ([]M, error)
	// First reads the first instance. If there is none, the error has errcode.NotFound.
	First() (M, error)
	// FindFirst is like First, but reports an empty range with found = false instead of an error.
	FindFirst() (instance M, found bool, err error)
	// At reads the instance that has a rank, counted from 0. If there is none, the error has errcode.NotFound.
	At(rank int) (M, error)
	// Rank returns the number of instances that precede the given one in the range, in O(log n). If the instance is not in
	// the range, the error has errcode.NotFound.
	Rank(key K) (int, error)
}
