package apachekafka

import (
	"context"
	"errors"
	"fmt"
	"maps"
)

// joinDynamicQuorum replaces the fixed list of controllers in a node's properties; see Config.Growable.
func (k *Cluster) joinDynamicQuorum(n *node, properties map[string]string) {
	delete(properties, "controller.quorum.voters")
	maps.Copy(properties, map[string]string{
		"controller.quorum.bootstrap.servers": k.nodes[0].controller,
		"controller.quorum.auto.join.enable":  "true",
	})
	if n.index == 0 {
		n.formatArgs = append(n.formatArgs, "--standalone")
	} else {
		n.formatArgs = append(n.formatArgs, "--no-initial-controllers")
	}
}

// AddBroker starts another broker and controller in a cluster that is Growable, and waits until it serves clients. Its
// settings are those of the first broker, so Kafka's internal topics still have one replica.
func (k *Cluster) AddBroker(ctx context.Context) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.cfg.Growable {
		return errors.New("kafka: the cluster has a fixed quorum; set Config.Growable")
	}
	clusterID, err := k.clusterID()
	if err != nil {
		return fmt.Errorf("kafka: %w", err)
	}
	free, err := freePorts(2)
	if err != nil {
		return fmt.Errorf("kafka: %w", err)
	}
	n := k.addNode(k.nodes[0].java, k.nodes[0].classpath, free[0], free[1])
	properties := n.properties("", 1, k.cfg.Properties)
	k.joinDynamicQuorum(n, properties)
	err = n.write(properties)
	if err == nil {
		err = n.format(ctx, clusterID)
	}
	if err == nil {
		err = n.start()
	}
	if err == nil {
		err = k.ready(ctx, []*node{n}, len(k.nodes))
	}
	if err != nil {
		return fmt.Errorf("kafka: broker %d: %w", n.index, err)
	}
	return nil
}
