// Package peers connects a node to the other nodes of its platform. It combines gossip (package
// cluster), which says who owns each partition, with the tunnel, which carries calls to those
// owners.
//
//	p := peers.New(cfg, logger)
//	err := p.Open(identity)
//	go p.Gossip(ctx, local)
//	go p.Serve(ctx)
//
// For the platform, all this only reduces latency: when a peer is unknown or unreachable, the caller falls back
// to the log. The package must not depend on Kafka or on the processor.
package peers
