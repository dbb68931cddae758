package sim

import (
	"fmt"
	"sync"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
)

// outcome is how an operation ended.
type outcome int

const (
	ok outcome = iota
	refused
	unknown
)

// part is an operation's effect on one account.
type part struct {
	account int
	in, out money
}

func (p part) delta() money { return p.in.minus(p.out) }

// operation is a fund or trade request that was sent to the edge, together with its expected effects.
type operation struct {
	number int
	what   string
	parts  []part
	// item is the item that the operation transfers, or nil. The fields from and to are the indexes of the
	// giving and the receiving account.
	item     *item
	from, to int
}

// String names the operation in reports.
func (o *operation) String() string { return fmt.Sprintf("operation %d (%s)", o.number, o.what) }

// account is the expected state of a character.
type account struct {
	character *rpgv1.Character // initial state
	// settled is the expected money, without operations with an unknown outcome.
	settled money
	// The fields in and out are the total money credited and debited by all operations that were started and not
	// rejected. ackIn and ackOut are the same totals for only the operations that are known to have succeeded.
	in, out, ackIn, ackOut money
}

// item is a unique item.
type item struct {
	thing *rpgv1.Item
	owner int
	// busy is true while an operation that moves the item is in progress or has an unknown outcome.
	busy bool
}

// model is the expected state. Safe for concurrent use.
type model struct {
	mu       sync.Mutex
	players  []*rpgv1.Player
	accounts []*account
	items    []*item
	unknown  []*operation
	faults   []string // inconsistencies observed so far
	more     int      // number of further inconsistencies, beyond maxFaults
}

// begin records that an operation is about to be sent.
func (m *model) begin(o *operation) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range o.parts {
		a := m.accounts[p.account]
		a.in, a.out = a.in.plus(p.in), a.out.plus(p.out)
	}
}

// end records an operation's outcome.
func (m *model) end(o *operation, how outcome) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch how {
	case unknown:
		m.unknown = append(m.unknown, o)
		return // the item stays busy
	case refused:
		for _, p := range o.parts {
			a := m.accounts[p.account]
			a.in, a.out = a.in.minus(p.in), a.out.minus(p.out)
		}
	case ok:
		m.settle(o)
	}
	if o.item != nil {
		o.item.busy = false
	}
}

// settle applies an operation to the model. The caller must hold mu.
func (m *model) settle(o *operation) {
	for _, p := range o.parts {
		a := m.accounts[p.account]
		a.settled = a.settled.plus(p.delta())
		a.ackIn, a.ackOut = a.ackIn.plus(p.in), a.ackOut.plus(p.out)
	}
	if o.item != nil {
		o.item.owner = o.to
	}
}

// take reserves one of an account's items for the caller's operation. It returns nil if no item is
// available.
func (m *model) take(owner int) *item {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, i := range m.items {
		if i.owner == owner && !i.busy {
			i.busy = true
			return i
		}
	}
	return nil
}

// moment is a snapshot of an account's acknowledged totals.
type moment struct{ in, out money }

// now returns the totals credited to and debited from the account with the given index by acknowledged
// operations. Call it before sending a request, and pass the result to model.check along with the response.
func (m *model) now(at int) moment {
	m.mu.Lock()
	defer m.mu.Unlock()
	a := m.accounts[at]
	return moment{a.ackIn, a.ackOut}
}

// check records an inconsistency if the character in a response has the wrong ID, name or player, or an
// impossible balance. The balance must reflect all operations in the snapshot that model.now took before the
// request, and may reflect any other operation that has been started and not rejected.
func (m *model) check(at int, before moment, got *rpgv1.Character) {
	m.mu.Lock()
	defer m.mu.Unlock()
	a := m.accounts[at]
	initial := moneyOf(a.character.GetCurrency())
	low := initial.plus(before.in).minus(a.out)
	high := initial.plus(a.in).minus(before.out)
	low = money{max(low[0], 0), max(low[1], 0), max(low[2], 0), max(low[3], 0)}
	if has := moneyOf(got.GetCurrency()); !has.within(low, high) {
		m.fault("character %s was returned with %v, outside the possible range %v to %v", a.character.GetId(), has, low, high)
	}
	if got.GetId() != a.character.GetId() || got.GetFullname() != a.character.GetFullname() ||
		got.GetPlayerId() != a.character.GetPlayerId() {
		m.fault("character %s was returned as %q of player %s with the id %s",
			a.character.GetId(), got.GetFullname(), got.GetPlayerId(), got.GetId())
	}
}

// wrong records an inconsistency.
func (m *model) wrong(format string, args ...any) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.fault(format, args...)
}

// maxFaults limits the number of inconsistencies listed.
const maxFaults = 100

func (m *model) fault(format string, args ...any) {
	if len(m.faults) == maxFaults {
		m.more++
		return
	}
	m.faults = append(m.faults, fmt.Sprintf(format, args...))
}
