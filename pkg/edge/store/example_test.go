package store_test

import (
	"fmt"
	"log"
	"os"

	"github.com/rocketcycle/rocketcycle/pkg/edge/store"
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
	s.Put([]byte("motd"), []byte("welcome"))
	if err := s.Close(); err != nil { // flushes queued writes
		log.Fatal(err)
	}
	if s, err = store.Open(store.Config{Dir: dir}); err != nil {
		log.Fatal(err)
	}
	defer s.Close() //nolint:errcheck // example
	value, ok := s.Get([]byte("motd"))
	fmt.Println(string(value), ok)
	_, ok = s.Get([]byte("another"))
	fmt.Println(ok)
	// Output:
	// welcome true
	// false
}
