package memstore_test

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/storage/memstore"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

func TestMemory(t *testing.T) {
	storagetest.Run(t, func(_ *testing.T, mappings []rkcyimpl.Mapping) storagetest.Target {
		return memstore.NewMemory(mappings...)
	})
}
