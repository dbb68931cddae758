package cli

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"

	"github.com/rocketcycle/rocketcycle/internal/cli/child"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
)

// runChildren runs each role in a child process until ctx is done. It then stops them one by one,
// the edge first, so that accepted requests can finish.
func runChildren(ctx context.Context, s serveConfig, errOut io.Writer) error {
	program, err := os.Executable()
	if err != nil {
		return fmt.Errorf("--runner process: %w", err)
	}
	out := child.NewOutputs(s.out, errOut, s.flags.logs.format)
	roles := []string{roleAdmin, roleStorage, roleProcess, roleEdge}
	if !s.flags.portal.off() {
		roles = append([]string{rolePortal}, roles...)
	}
	colors := map[string]int{roleProcess: 36, roleStorage: 33, roleEdge: 35, rolePortal: 34, roleAdmin: 32}
	children := make([]*child.Process, len(roles))
	ended := make(chan *child.Process, len(children))
	var watchers sync.WaitGroup
	for i, role := range roles {
		c := child.Supervise(ctx, child.Config{
			Program: program, Name: os.Args[0], Role: role, Args: childArgs(role, s), Env: childEnv(s),
			Outputs: out, Color: colors[role], Logger: s.node.Logger.With("role", role),
			RestartArgs: func(ready map[string]string) []string { return sameAddresses(role, ready) },
		})
		children[i] = c
		watchers.Go(func() {
			<-c.Done()
			ended <- c
		})
	}
	defer func() {
		for _, c := range slices.Backward(children) {
			c.Halt()
		}
		watchers.Wait()
	}()
	for _, c := range children {
		select {
		case <-c.Ready():
		case bad := <-ended:
			return bad.Err()
		case <-ctx.Done():
			return nil
		}
	}
	edge := children[len(children)-1].ReadyFields()
	at := Addresses{HTTP: edge["http"], GRPC: edge["grpc"]}
	if roles[0] == rolePortal {
		portal := children[0].ReadyFields()
		at.Portal, at.PortalGRPC = portalAddr(portal), portal["portal_grpc"]
	}
	if err := s.announce(at); err != nil {
		if ctx.Err() != nil {
			return nil
		}
		return err
	}
	select {
	case bad := <-ended:
		return bad.Err()
	case <-ctx.Done():
		return nil
	}
}

// childArgs returns the command line of a role's process. Other users can read it, so it must not reveal
// anything that is not on this process's command line.
func childArgs(role string, s serveConfig) []string {
	args := []string{"run", "--role", role, "--until-stdin-ends", "--log-level", s.flags.logs.level, "--log-format", s.flags.logs.format}
	args = append(args, s.flags.telemetry.args(role)...)
	args = append(args, s.flags.cluster.args(role)...)
	if s.flags.file.file != "" {
		args = append(args, "--file", s.flags.file.file)
	}
	if s.flags.embedded {
		args = append(args, "--parent-servers")
	}
	args = append(args, s.flags.waivers.args()...)
	if s.flags.devKey != "" { // without it, the other roles would assume that the edge authenticates
		args = append(args, "--dev-key", s.flags.devKey)
	}
	for _, set := range s.flags.file.set {
		args = append(args, "--set", set)
	}
	switch role {
	case rolePortal:
		return append(args, s.flags.portal.args()...)
	case roleEdge:
		args = append(args, "--store-dir", s.node.Store.Dir, "--store-size", s.flags.store.size)
		if s.cfg.GetEdge().GetAdminApi() {
			args = append(args, "--set", "edge.admin_api=true")
		}
		return args
	}
	if s.flags.zone != "" {
		args = append(args, "--zone", s.flags.zone)
	}
	return append(args, "--session-timeout", s.flags.session.String())
}

// sameAddresses returns the flags with which a restarted child listens on the ports of its first ready line.
func sameAddresses(role string, ready map[string]string) (args []string) {
	switch role {
	case rolePortal:
		args = []string{"--portal", portalAddr(ready), "--portal-grpc", ready["portal_grpc"]}
	case roleEdge:
		args = []string{"--set", "edge.http=" + ready["http"], "--set", "edge.grpc=" + ready["grpc"]}
	}
	if addr := ready["metrics"]; addr != "" {
		args = append(args, "--metrics-listen", addr)
	}
	return args
}

// childEnv returns the children's environment, which carries the server addresses.
func childEnv(s serveConfig) []string {
	primary := s.cfg.Primary()
	return append(os.Environ(), platformfile.EnvKafkaBootstrap+"="+s.cfg.GetKafka().GetBootstrap(),
		platformfile.EnvPostgresDSN+"="+primary.GetDsn())
}
