package cli_test

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/edge/cluster"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
)

type nodesShown struct {
	Self  string
	Nodes []struct {
		ID, Grpc string
		Roles    []string
	}
}

// nodes lists the nodes that the game's edge knows.
func (g *game) nodes() (out nodesShown, err error) {
	raw, err := command(g.t, "status", "--nodes", "--json", "--edge", g.at.GRPC).Output()
	if err != nil {
		return out, err
	}
	return out, json.Unmarshal(raw, &out)
}

// Processes on one machine find each other without configuration, and a killed one leaves the list.
func TestEdgeCluster(t *testing.T) {
	t.Parallel()
	s := newServers(t)
	all := start(t, "run", "-f", s.file, "--update", "--set", "edge.admin_api=true", "--set", "edge.http=127.0.0.1:0",
		"--set", "edge.grpc=127.0.0.1:0").awaitReady()
	one := start(t, "run", "--role", "edge", "-f", s.file, "--set", "edge.http=127.0.0.1:0",
		"--set", "edge.grpc=127.0.0.1:0", "--set", "edge.admin_api=true")
	two := start(t, "run", "--role", "edge", "-f", s.file, "--set", "edge.admin_api=true",
		"--set", "edge.http=127.0.0.1:0", "--set", "edge.grpc=127.0.0.1:0")
	one.awaitReady()
	two.awaitReady()
	games := map[string]*game{all.at.GRPC: all, one.at.GRPC: one, two.at.GRPC: two}
	for _, g := range games {
		testkit.Eventually(t, "three nodes", func() error {
			seen, err := g.nodes()
			if err != nil {
				return err
			}
			for _, n := range seen.Nodes {
				if at := games[n.Grpc]; at == nil || (at == g) != (n.ID == seen.Self) {
					return fmt.Errorf("%+v", seen)
				}
			}
			if len(seen.Nodes) != 3 {
				return fmt.Errorf("%+v", seen)
			}
			return nil
		})
	}
	testkit.Eventually(t, "callers", func() error {
		out, err := command(t, "status", "--callers", "--edge", two.at.GRPC).Output()
		if err == nil && strings.Count(string(out), "\naddress:127.0.0.1 ") != 3 {
			err = fmt.Errorf("%s", out)
		}
		return err
	})
	if out, err := command(t, "status", "--nodes", "--replica-set", "edge/none", "--edge", two.at.GRPC).Output(); err != nil ||
		!strings.HasPrefix(string(out), "no node is in that replica set") {
		t.Errorf("an empty replica set: %s, %v", out, err)
	}
	_ = one.cmd.Process.Kill()
	one.exit()
	testkit.Eventually(t, "a killed node is still listed", func() error {
		seen, err := two.nodes()
		if err == nil && len(seen.Nodes) != 2 {
			err = fmt.Errorf("%+v", seen)
		}
		return err
	})
	// A process with a different gossip key does not join the cluster, but still works.
	key := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(key, []byte(cluster.NewKey()), 0o600); err != nil {
		t.Fatal(err)
	}
	outsider := start(t, "run", "--role", "edge", "-f", s.file, "--set", "edge.http=127.0.0.1:0",
		"--set", "edge.grpc=127.0.0.1:0", "--gossip-key-file", key, "--set", "edge.admin_api=true").awaitReady()
	if err := outsider.create("anna"); err != nil {
		t.Error(err)
	}
	if seen, err := outsider.nodes(); err != nil || len(seen.Nodes) != 1 {
		t.Errorf("%+v, %v", seen, err)
	}
	if seen, err := two.nodes(); err != nil || len(seen.Nodes) != 2 {
		t.Errorf("%+v, %v", seen, err)
	}
}
