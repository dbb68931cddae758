package releases

import (
	"os"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
)

func TestMain(m *testing.M) {
	if dir := os.Getenv(envBankMigrations); dir != "" {
		os.Exit(bankMain(dir))
	}
	if dir := os.Getenv(envOrchardMigrations); dir != "" {
		os.Exit(orchardMain(dir))
	}
	os.Setenv("GOTOOLCHAIN", "local") // a new project would download the one that it asks for
	os.Exit(devpostgres.Main(m))
}
