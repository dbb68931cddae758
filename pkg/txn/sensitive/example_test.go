package sensitive_test

import (
	"log/slog"

	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn/sensitive"
)

func ExampleMasked() {
	logChange := func(instance proto.Message) {
		if safe, err := sensitive.Masked(instance); err == nil {
			slog.Info("changed", "instance", safe) // sensitive fields show as (masked)
		}
	}
	logChange(&rpgv1.Player{Username: "brock01"})
}
