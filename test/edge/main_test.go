package edge

import (
	"os"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
)

func TestMain(m *testing.M) { os.Exit(devpostgres.Main(m)) }
