package recovery

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/control/configset"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// planConfigs chooses the config Concerns to publish from the backup: those that the config topic
// lacks. It warns of published versions that are more recent than the recovered state.
func (p *Plan) planConfigs(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, brokerTimeout)
	defer cancel()
	latest := map[string]*rkcyv1.ConfigVersion{}
	err := configset.Read(ctx, p.cfg.Log, p.cfg.Platform.Names(), func(v *rkcyv1.ConfigVersion) { latest[v.GetConcern()] = v })
	if err != nil && txn.CodeOf(err) != errcode.NotFound {
		return err
	}
	p.configs = map[string][]proto.Message{}
	for _, d := range p.cfg.ConfigConcerns {
		switch v := latest[d.Name]; {
		case v != nil:
			if !p.cfg.Until.IsZero() && v.GetTimeMs() > quantity.FloorUnixMs(p.cfg.Until) {
				p.Warnings = append(p.Warnings, fmt.Sprintf("version %d of config Concern %s was published after the "+
					"--until time, and remains in effect; undo it with \"config replace\"", v.GetVersion(), d.Name))
			}
		case p.cfg.Backup != nil && p.cfg.Backup.ConfigFile(d.Name) != "":
			file := p.cfg.Backup.ConfigFile(d.Name)
			data, err := os.ReadFile(file)
			if err != nil {
				return err
			}
			// The rules of this program and the message limit may differ from those at the time of the backup.
			instances, err := configset.Parse(d, data, file)
			if err == nil {
				err = configset.CheckSize(d, instances, topology.MessageBytes(p.config))
			}
			if err != nil {
				p.Warnings = append(p.Warnings, fmt.Sprintf("config Concern %s is not published; "+
					"correct a copy of its file, and run \"config replace\" before you start the processes: %v", d.Name, err))
			} else if len(instances) > 0 {
				p.configs[d.Name] = instances
			}
		}
	}
	p.Republished = slices.Sorted(maps.Keys(p.configs))
	return nil
}

// publishConfigs publishes the config Concerns that planConfigs has chosen.
func (p *Plan) publishConfigs(ctx context.Context) error {
	for _, d := range p.cfg.ConfigConcerns {
		if p.configs[d.Name] == nil {
			continue
		}
		r, err := configset.PrepareReplace(ctx, p.cfg.Log, p.cfg.Platform.Names(), d, p.configs[d.Name])
		if err == nil {
			_, err = r.Apply(ctx, p.cfg.Author)
		}
		if err != nil {
			return fmt.Errorf("config Concern %s: %w", d.Name, err)
		}
	}
	return nil
}
