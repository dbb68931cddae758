package main

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/tarantool/go-tarantool/v3"
)

//go:embed baseline_tarantool.lua
var tarantoolScript []byte

// tarantoolPeer is Tarantool with a stored function for trades. Callers reach it with its own client, with no service
// in between. It writes no SQL tables.
type tarantoolPeer struct {
	*runner
	rows   int
	server *exec.Cmd
	// conn carries the requests of all callers, which lets the client put many into one packet.
	conn         *tarantool.Connection
	acknowledged atomic.Int64
}

// tarantoolCharacter is a row of the space "character".
type tarantoolCharacter struct {
	ID, Player, Owner, Name string
	Active                  bool
	Gold, Faction           int64
}

// startTarantool starts a server with the given number of characters. It returns nil if Tarantool is not installed.
func (r *runner) startTarantool(ctx context.Context, rows int) (*tarantoolPeer, error) {
	program, err := exec.LookPath("tarantool")
	if errors.Is(err, exec.ErrNotFound) {
		logf("Tarantool is not installed, so it is left out; on Debian, install the package tarantool")
		return nil, nil //nolint:nilnil // a peer is optional
	}
	free, listenErr := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err = errors.Join(err, listenErr); err != nil {
		return nil, err
	}
	address, dir := free.Addr().String(), filepath.Join(r.dir, "tarantool")
	script := filepath.Join(dir, "trade.lua")
	if err := errors.Join(free.Close(), os.Mkdir(dir, 0o750), os.WriteFile(script, tarantoolScript, 0o600)); err != nil {
		return nil, err
	}
	t := &tarantoolPeer{runner: r, rows: rows, server: exec.CommandContext(ctx, program, script, address, dir, strconv.Itoa(rows))}
	t.server.Stderr = os.Stderr
	if err := t.server.Start(); err != nil {
		return nil, err
	}
	err = poll(ctx, "Tarantool has its rows", func() (bool, error) {
		t.conn, err = tarantool.Connect(ctx, tarantool.NetDialer{Address: address}, tarantool.Opts{SkipSchema: true})
		return err == nil, nil
	})
	if err != nil {
		t.close()
		return nil, err
	}
	return t, nil
}

func (t *tarantoolPeer) close() {
	if t == nil {
		return
	}
	if t.conn != nil {
		_ = t.conn.Close()
	}
	_ = t.server.Process.Kill()
	_ = t.server.Wait() // the error only reports the kill
}

// trade returns the same operation as the function trade does for the other systems.
func (t *tarantoolPeer) trade(pick picker) operation {
	return func(_ context.Context, _ int, rnd *rand.Rand) error {
		key, err := uuid.NewV7()
		if err != nil {
			return err
		}
		a, b := pick(rnd, t.rows)
		args := []any{key.String(), characterID(a), characterID(b), 1 + rnd.Int64N(5), 1 + rnd.Int64N(3)}
		future := t.conn.Do(tarantool.NewCallRequest("trade").Args(args))
		defer future.Release()
		var sides [2]tarantoolCharacter
		if err := future.GetTyped(&sides); err != nil {
			return err
		}
		t.acknowledged.Add(1)
		return nil
	}
}

// round measures and audits one round of a comparison, like deployment.closedLoop.
func (t *tarantoolPeer) round(ctx context.Context, c comparison) error {
	op := t.trade(c.pick)
	if _, err := load(ctx, hotInFlight, t.o.Seed, 0, t.o.Warm, nil, op); err != nil {
		return err
	}
	used := func() counters { return counters{callers: ownCPU(), servers: usage{CPU: cpuOf(t.server.Process.Pid)}} }
	before, began := used(), time.Now()
	m, err := load(ctx, c.inFlight, t.o.Seed+uint64(t.acknowledged.Load()), 0, c.duration, nil, op)
	if err != nil {
		return err
	}
	t.progress(cell{
		System: sysTarantool, Workload: c.name, measured: m, StoredRate: float64(m.all) / time.Since(began).Seconds(),
		CPU: used().since(before, float64(m.all)), LoadAverage: loadAverage(),
	})
	var audit [2]int64
	if err := t.conn.Do(tarantool.NewCallRequest("audit")).GetTyped(&audit); err != nil {
		return err
	}
	if trades, off := audit[0], audit[1]; trades != t.acknowledged.Load() || off != 0 {
		return fmt.Errorf("%s has %d trades for %d acknowledged ones, and its total is off by %+d",
			sysTarantool, trades, t.acknowledged.Load(), off)
	}
	return nil
}
