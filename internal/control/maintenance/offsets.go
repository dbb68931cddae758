package maintenance

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/generation"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// renewInterval is the interval between renewals of an idle change handler's offsets. Brokers expire
// the offsets of a group after a week without members.
const renewInterval = 24 * time.Hour

// renewIdleOffsets keeps the brokers from expiring the offsets of change handlers that are
// published but not running in any process. If such a handler is new, it commits the handler's
// initial offsets.
func (w *Worker) renewIdleOffsets(ctx context.Context) error {
	type handler struct {
		concern *rkcyv1.ConcernConfig
		name    string
	}
	config, now := w.cfg.Router.Config(), time.Now()
	names := topology.NewNames(config)
	handlers := map[string]handler{}
	for _, c := range config.GetConcerns() {
		for _, h := range c.GetChangeHandlers() {
			handlers[names.HandlerGroup(c.GetName(), h.GetName())] = handler{c, h.GetName()}
		}
	}
	if len(handlers) == 0 {
		return nil
	}
	groups, err := w.admin.DescribeGroups(ctx, slices.Collect(maps.Keys(handlers)))
	if err != nil {
		return err
	}
	var errs []error
	renewals := map[string]time.Time{}
	for group, h := range handlers {
		last, wasIdle := w.renewals[group]
		switch {
		case len(groups[group].Members) > 0:
			continue
		case !wasIdle: // the handler may be starting, so wait until the next round
			last = now.Add(-renewInterval)
		case now.Sub(last) >= renewInterval:
			if err := w.renew(ctx, config, h.concern, h.name); err != nil {
				errs = append(errs, fmt.Errorf("group %s: %w", group, err))
			} else {
				last = now
			}
		}
		renewals[group] = last
	}
	w.renewals = renewals
	return errors.Join(errs...)
}

// renew renews a change handler's offsets in the oldest generation that the handler has not
// finished. Committing an offset in a later generation would make the handler skip the remaining
// older changes.
func (w *Worker) renew(ctx context.Context, config *rkcyv1.PlatformConfig, c *rkcyv1.ConcernConfig, handler string) error {
	progress, err := generation.NewProgress(ctx, w.admin, config, w.cfg.State())
	if err != nil {
		return err
	}
	unfinished, err := progress.Unfinished(ctx, c, handler)
	if err != nil {
		return err
	}
	return w.cfg.RenewOffsets(ctx, c, handler, unfinished[0].Topic)
}
