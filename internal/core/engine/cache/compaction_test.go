package cache

import (
	"strconv"
	"testing"
)

// Rows that are written once, between the writes of a few hot ones, move to a block of their own and stay there.
func TestCompactionMovesColdRowsOnce(t *testing.T) {
	const coldRows, hotWrites = 4000, 20
	table, number := newTable(), uint64(0)
	write := func(key string) {
		number++
		table.Write(Handle{}, key, instance(number), number, number)
		table.Commit(number)
		table.Advance(number)
	}
	var ids []entryID
	var places []*byte
	place := func(id entryID) *byte { return &table.arena.item(table.entries.at(id).at)[0] }
	moves := 0
	for i := range 3 * coldRows {
		if i < coldRows {
			key := "cold" + strconv.Itoa(i)
			write(key)
			ids = append(ids, table.find(key))
			places = append(places, place(ids[i]))
		}
		for j := range hotWrites {
			write(strconv.Itoa(j))
		}
		if i%25 != 0 { // a block lasts longer than that
			continue
		}
		for j, id := range ids {
			if place(id) != places[j] {
				places[j] = place(id)
				moves++
			}
		}
	}
	t.Logf("%.2f moves per cold row", float64(moves)/coldRows)
	if moves > coldRows*3/2 {
		t.Errorf("%d cold rows have moved %d times", coldRows, moves)
	}
}
