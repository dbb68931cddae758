package faults

import (
	"context"

	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
)

// envPrepare names the environment variable that passes a site to a child that only creates its topics and tables.
const envPrepare = "RKCY_CHAOS_PREPARE"

// The scenarios "upgrade" and "zones" add this file to the sources of a release, whose TestMain may not know about it.
func init() {
	childproc.Run(envPrepare, func(s site) error {
		if err := describe(); err != nil {
			return err
		}
		return s.prepare(context.Background())
	})
}
