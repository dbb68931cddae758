package store_test

import (
	"fmt"
	"log"
	"os"

	"github.com/rocketcycle/rocketcycle/internal/edge/store"
)

// Values survive a restart.
func Example() {
	dir, err := os.MkdirTemp("", "store")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir) //nolint:errcheck // example

	s, err := store.Open(store.Config{Dir: dir})
	if err != nil {
		log.Fatal(err)
	}
	s.Put([]byte("0199f3a0"), []byte("committed"))
	if err := s.Close(); err != nil { // flushes queued writes
		log.Fatal(err)
	}
	if s, err = store.Open(store.Config{Dir: dir}); err != nil {
		log.Fatal(err)
	}
	defer s.Close() //nolint:errcheck // example
	value, ok := s.Get([]byte("0199f3a0"))
	fmt.Println(string(value), ok)
	_, ok = s.Get([]byte("another"))
	fmt.Println(ok)
	// Output:
	// committed true
	// false
}
