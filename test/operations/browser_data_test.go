package operations

import (
	"fmt"
	"testing"
	"time"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// The table of a Concern follows its declaration, and starts with what has just changed.
func TestBrowserInstanceTable(t *testing.T) {
	w := newSite(t, false)
	heroes := ids(12)
	w.characters(heroes...)
	if err := w.fund(heroes[4], 7); err != nil {
		t.Fatal(err)
	}
	p := w.open(t)
	p.scheme("light")
	p.visit("#/instances?concern=character")
	first := func(key string) string { return "document.querySelector('tbody a')?.title === " + quote(key) }
	testkit.Until(t, "the last changed character is first", func() bool {
		p.key("r")
		return eval[bool](p, "new Promise((done) => setTimeout(() => done("+first(heroes[4])+"), 200))")
	})
	p.shows("12 rows", "Last changed first")
	// The headings are compared with the cells below them, and ">" marks a column that is aligned to the right.
	got := eval[string](p, `[...document.querySelectorAll('thead th')].map((th, i) => th.textContent +
		([th, document.querySelector('tbody tr').cells[i]].every((e) => getComputedStyle(e).textAlign === 'right') ? '>' : '')).join(' ')`)
	const want = "Key player_id fullname active currency.gold> currency.faction_0> currency.faction_1> currency.faction_2> owner"
	if got != want {
		t.Errorf("the columns are %q, want %q", got, want)
	}
	p.inspect("instances-newest")

	eval[string](p, `document.querySelector('th a[title="Sort by key"]').click(); ''`)
	p.await("it is sorted by key", first(heroes[0]))
	p.shows("Key ↑", "Newest first")
}

const month = 30 * 24 * time.Hour

// payWages schedules 60 calls for a character, which are due in a month and so wait in the database.
var payWages = txn.NewFunction("test.PayWages", func(tx txn.Tx, in *rpgv1.Character) (*rpgv1.Character, error) {
	for i := range 60 {
		pay := rpgv1.CharacterFund(in.GetId(), &rpgv1.Funds{Currency: coins(1)}).At(tx.Now().Add(month + time.Duration(i)*time.Hour))
		rpgv1.Characters(tx).ScheduleCall(in.GetId(), fmt.Sprint("wage-", i), pay)
	}
	return in, nil
})

// The overview counts the scheduled calls, and leads to a list that has pages.
func TestBrowserScheduledCalls(t *testing.T) {
	w := newSite(t, false)
	heroes := ids(1)
	w.characters(heroes...)
	if _, err := txn.Do(t.Context(), w.runner, txn.Invoke[*rpgv1.Character](payWages, &rpgv1.Character{Id: heroes[0]})); err != nil {
		t.Fatal(err)
	}
	p := w.open(t)
	p.scheme("light")
	link := `[...document.querySelectorAll('main a')].find((a) => a.innerText === 'Scheduled calls')`
	p.await("they are counted", link+"?.closest('tr').cells[1].innerText === '60'")
	eval[string](p, link+".click(); ''")
	rows := func(n int) string {
		return fmt.Sprintf("document.querySelectorAll('#open [data-row]').length === %d", n)
	}
	p.await("the first page is full", rows(50))
	p.inspect("scheduled-calls")
	p.button("main", "Next")
	p.await("the second page has the rest", rows(10))
	p.shows("60 delayed calls")
	p.shows("wage-59")
	p.inspect("scheduled-calls-last")
	eval[string](p, "document.querySelector('#open a.name').click(); ''")
	p.shows(`scheduled call "wage-50"`)
	p.inspect("scheduled-call")
	p.visit("#/transactions")
	p.await("a few of them precede the ended transactions", rows(3)+" && document.querySelector('#ended [data-row]')")
	p.inspect("scheduled-calls-among-others")
}
