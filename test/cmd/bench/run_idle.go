package main

import (
	"context"
	"time"
)

// idle measures what a node with all roles costs without requests.
func (r deployer) idle(ctx context.Context) (err error) {
	d, err := r.deploy(ctx, wlIdle, characters(r.o.Characters), nil)
	if err != nil {
		return err
	}
	defer d.close(ctx, &err)
	if err := d.resize(1); err != nil {
		return err
	}
	sleep(ctx, 12*r.o.Warm) // until the clients of the takeover are closed, and the last checkpoint is written
	node := d.servers[0]
	if err := d.profile(node.child, wlIdle, false); err != nil {
		return err
	}
	before, err := node.usage()
	if err != nil {
		return err
	}
	began := time.Now()
	sleep(ctx, 2*r.o.Duration)
	after, err := node.usage()
	if err != nil {
		return err
	}
	threads, connections := threadsAndConnections(node.cmd.Process.Pid, r.at.bootstrap)
	r.record(ratio{Name: "idle node: % of a core", Less: true, Absolute: true},
		100*float64(after.CPU-before.CPU)/float64(time.Since(began)))
	r.record(ratio{Name: "idle node: broker connections", Less: true}, float64(connections))
	r.record(ratio{Name: "idle node: threads", Less: true, Absolute: true}, float64(threads))
	return d.profile(node.child, wlIdle, true)
}
