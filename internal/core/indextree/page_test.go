package indextree

import (
	"bytes"
	"reflect"
	"testing"
)

func FuzzReadAgreesWithReadAny(f *testing.F) {
	for _, length := range []int{0, 1, 127, 128, 300} {
		long := bytes.Repeat([]byte{'x'}, length)
		for _, number := range []uint64{0, 127, 128, 1<<21 - 1, 1 << 21, 1 << 63} {
			f.Add(appendChild(nil, item{Entry: Entry{Order: long, Key: []byte("k")}, page: number, count: 1}))
			f.Add(appendChild(nil, item{Entry: Entry{Key: long}, page: 1, count: number}))
		}
	}
	f.Fuzz(func(t *testing.T, items []byte) {
		for end := range len(items) + 1 { // a page may be cut off anywhere
			for height := range uint64(2) {
				n := node{height: height, items: items[:end]}
				count := 0
				for it := (item{}); n.readAny(it.end, &it); {
					count++
				}
				if n.count(len(items)) != count || n.count(1) != min(count, 1) {
					t.Fatalf("%x has %d items, want %d", n.items, n.count(len(items)), count)
				}
				for start := range min(end+1, 4) {
					var got, want item
					ok, wantOK := n.read(start, &got), n.readAny(start, &want)
					if ok != wantOK || ok && !reflect.DeepEqual(got, want) {
						t.Fatalf("%x at %d: got %v, %t; want %v, %t", n.items, start, got, ok, want, wantOK)
					}
				}
			}
		}
	})
}
