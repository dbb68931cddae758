package cli

import (
	"fmt"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/pkg/edge/store"
)

// storeFlags configure the edge's store.
type storeFlags struct {
	dir  string
	size string
}

func (f *storeFlags) add(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&f.dir, "store-dir", "", "directory of the edge's key-value store, which is created if a hand-written method "+
		"uses the store\n(default: a directory in --data-dir if --embedded is given, otherwise a temporary one)")
	flags.StringVar(&f.size, "store-size", fmt.Sprintf("%dMiB", store.DefaultMaxBytes>>20),
		"maximum size of the keys and values in the edge's store")
}

// storeConfig returns the configuration of the edge's store.
func (f *runFlags) storeConfig() (store.Config, error) {
	size, err := quantity.ParseSize(f.store.size)
	if err != nil || size <= 0 {
		return store.Config{}, usagef("--store-size: %q is not a positive size, such as 256MiB", f.store.size)
	}
	cfg := store.Config{Dir: f.store.dir, MaxBytes: size}
	if cfg.Dir == "" && f.embedded {
		cfg.Dir = filepath.Join(f.dataDir, "store")
	}
	return cfg, nil
}
