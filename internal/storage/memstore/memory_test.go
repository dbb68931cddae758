package memstore_test

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/storage/memstore"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
)

func TestMemory(t *testing.T) {
	storagetest.Run(t, func(_ *testing.T, mappings []storage.Mapping) storagetest.Target {
		return memstore.NewMemory(mappings...)
	})
}
