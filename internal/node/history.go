package node

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/txnlog/history"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// history returns how long ended transactions are kept; 0: they are not.
func (c Config) history() time.Duration {
	return quantity.Duration(c.Platform.GetStorage().GetHistory())
}

// history returns the table of ended transactions, which is in the primary database; nil if
// that is not one that this node talks to.
func (n *Node) history() *history.Table {
	return historyOf(n.targets[n.cfg.Platform.Primary().GetName()])
}

func historyOf(t Target) *history.Table {
	if db, ok := t.(interface{ Pool() *pgxpool.Pool }); ok {
		return history.NewTable(db.Pool())
	}
	return nil
}

func (n *Node) newRecorder(names topology.Names, table *history.Table) *history.Recorder {
	return history.NewRecorder(history.Config{
		Log: n.cfg.log(), Topic: names.ResponseTopic(), Group: names.HistoryGroup(n.cfg.Platform.Primary().GetName()),
		Table: table, Keep: n.cfg.history(), SessionTimeout: n.cfg.SessionTimeout, Logger: n.cfg.Logger,
	})
}

// named returns the function that finds the instances that a name stands for. The value of a
// unique field stands for its owner, too, and for those that refer to the owner.
func (a Application) named(db Target) func(ctx context.Context, concern, name string) ([]history.Instance, error) {
	return func(ctx context.Context, only, name string) (out []history.Instance, err error) {
		add := func(concern string, keys ...string) {
			for _, key := range keys {
				if i := (history.Instance{Concern: concern, Key: key}); (only == "" || only == concern) && !slices.Contains(out, i) {
					out = append(out, i)
				}
			}
		}
		for _, c := range a.AllConcerns() {
			add(c.Definition.Name, name)
		}
		for _, c := range a.Concerns {
			for _, u := range c.Definition.Unique {
				found, err := db.Load(ctx, u.Index, []string{name, concern.Normalize(name)})
				if err != nil {
					return nil, err
				}
				for value, instance := range found {
					entry := &rkcyv1.UniqueEntry{}
					if err := proto.Unmarshal(instance.GetValue(), entry); err != nil {
						return nil, err
					}
					add(u.Index, value)
					add(c.Definition.Name, entry.GetOwner())
					if err := a.referring(ctx, db, c.Definition.Name, entry.GetOwner(), add); err != nil {
						return nil, err
					}
				}
			}
		}
		return out, nil
	}
}

// referring finds the instances that refer to a parent, if the target can look for them.
func (a Application) referring(ctx context.Context, db Target, parent, key string, found func(concern string, keys ...string)) error {
	reads, ok := db.(interface {
		Referring(ctx context.Context, concern, column, text string) ([]string, error)
	})
	if !ok {
		return nil
	}
	for _, child := range a.Concerns {
		for _, r := range child.Definition.Relations {
			if r.Parent != parent {
				continue
			}
			keys, err := reads.Referring(ctx, child.Definition.Name, r.Field, key)
			if err != nil {
				return err
			}
			found(child.Definition.Name, keys...)
		}
	}
	return nil
}
