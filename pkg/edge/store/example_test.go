package store_test

import (
	"fmt"
	"log"
	"os"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/edge/store"
)

// Values survive a restart.
func Example() {
	dir, err := os.MkdirTemp("", "store")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	s, err := store.New(store.Config{Dir: dir})
	if err != nil {
		log.Fatal(err)
	}
	if err := s.Put("motd", []byte("welcome"), time.Hour); err != nil {
		log.Fatal(err)
	}
	if err := s.Close(); err != nil {
		log.Fatal(err)
	}

	if s, err = store.New(store.Config{Dir: dir}); err != nil {
		log.Fatal(err)
	}
	defer s.Close()
	value, found, err := s.Get("motd")
	fmt.Println(string(value), found, err)
	// Output: welcome true <nil>
}
