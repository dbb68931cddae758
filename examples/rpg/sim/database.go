package sim

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// database is a database that is read directly, with SQL.
type database struct {
	name   string
	target *postgres.Database
}

// openAll connects to every database.
func openAll(cfg Config) ([]*database, func(), error) {
	var out []*database
	closeAll := func() {
		for _, d := range out {
			d.target.Close()
		}
	}
	for _, d := range cfg.Databases {
		// Allow as much time as for a request, because tables may be large.
		target, err := postgres.Open(postgres.Config{DSN: d.DSN, Concerns: cfg.Concerns, LoadTimeout: cfg.Timeout})
		if err != nil {
			closeAll()
			return nil, nil, &platform.ExitError{Code: platform.ExitUsage, Err: err}
		}
		out = append(out, &database{name: d.Name, target: target})
		ctx, cancel := context.WithTimeout(context.Background(), cfg.Timeout)
		err = target.CheckSchema(ctx)
		cancel()
		if err != nil {
			closeAll()
			code := platform.ExitRejected
			if txn.CodeOf(err) == errcode.Unavailable {
				code = platform.ExitUnavailable
			}
			return nil, nil, &platform.ExitError{Code: code, Err: fmt.Errorf("database %s: %w", d.Name, err)}
		}
	}
	return out, closeAll, nil
}

// caughtUp reads all players and characters until they match the model, or until wait has passed,
// and returns them. An error means that the database was unavailable.
func (d *database) caughtUp(ctx context.Context, want state, wait time.Duration) (state, error) {
	until := time.Now().Add(wait)
	for pause := 20 * time.Millisecond; ; pause = min(2*pause, 500*time.Millisecond) {
		have, err := d.read(ctx, want)
		if err == nil && len(differences(want, []view{{state: have}})) == 0 {
			return have, nil
		}
		if time.Now().After(until) {
			if err != nil {
				return state{}, fmt.Errorf("database %s: %w", d.name, err)
			}
			return have, nil
		}
		timer := time.NewTimer(pause)
		select {
		case <-timer.C:
		case <-ctx.Done():
			return state{}, errors.Join(err, ctx.Err())
		}
	}
}

// read loads the players and characters listed in want.
func (d *database) read(ctx context.Context, want state) (state, error) {
	out := newState()
	const most = 1000 // keys per statement
	for keys := range slices.Chunk(slices.Sorted(maps.Keys(want.players)), most) {
		found, err := d.target.Load(ctx, rpgv1.PlayerConcern, keys)
		if err != nil {
			return out, err
		}
		for key, i := range found {
			p := &rpgv1.Player{}
			if err := proto.Unmarshal(i.GetValue(), p); err != nil {
				return out, fmt.Errorf("player %s: %w", key, err)
			}
			out.players[key] = p
		}
	}
	for keys := range slices.Chunk(slices.Sorted(maps.Keys(want.characters)), most) {
		found, err := d.target.Load(ctx, rpgv1.CharacterConcern, keys)
		if err != nil {
			return out, err
		}
		for key, i := range found {
			c := &rpgv1.Character{}
			if err := proto.Unmarshal(i.GetValue(), c); err != nil {
				return out, fmt.Errorf("character %s: %w", key, err)
			}
			out.characters[key] = c
		}
	}
	return out, nil
}
