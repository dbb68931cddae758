// Package cluster lets the nodes of a platform discover each other by gossip. For each live node it
// tracks the role, the tunnel address and the partitions that the node owns.
//
//	c, err := cluster.Open(cluster.Config{Label: "rpg.dev", Role: "edge", Listen: "127.0.0.1:0", Join: peers})
//	defer c.Close()
//	owner, ok := c.Owner("rkcy.rpg.dev.character.process.0001", 3)
//
// All of this information is a hint. It may be stale or lost, and Kafka remains the source of
// truth, so a node must reject requests that were routed to it by mistake. The package does not
// depend on Kafka, transaction processing or gRPC.
package cluster
