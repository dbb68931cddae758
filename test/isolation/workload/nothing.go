package workload

import (
	"context"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// nothing is a database without rows: what is created stays in memory and in
// the log.
type nothing struct{}

// Load implements processor.Loader.
func (nothing) Load(context.Context, string, []string) (map[string]*rkcyv1.Instance, error) {
	return nil, nil
}
