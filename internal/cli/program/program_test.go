package program

import (
	"os"
	"testing"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Errors contain user-supplied text, and may span several lines.
func TestErrorsCannotBeForged(t *testing.T) {
	err := txn.Errorf(errcode.NotFound, "there is no x\ngame: done\x1b[2J\n\tat 1")
	got := formatError("game", err, func(error) string { return "Try y." })
	if want := "game: NOT_FOUND: there is no x\n  game: done\\x1b[2J\n  at 1\n  Try y."; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}

func TestVariablesLoseCarriageReturns(t *testing.T) {
	t.Setenv("RKCY_KAFKA_PASSWORD", "a=b\r")
	trimEnvironment()
	if got := os.Getenv("RKCY_KAFKA_PASSWORD"); got != "a=b" {
		t.Errorf("the variable is %q", got)
	}
}
