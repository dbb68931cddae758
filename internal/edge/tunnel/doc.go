// Package tunnel implements calls between the nodes of a platform. Direct reads and first visits go
// to the processor that owns the instance. It also carries an application's calls from one edge to another.
//
//	server, err := tunnel.Listen(tunnel.Config{Name: "rpg.dev"}, handler)
//	go server.Run(ctx)
//	client := tunnel.NewClient(tunnel.Config{Name: "rpg.dev"}, find)
//	answers, err := client.Read(ctx, nodeID, tunnel.Read{Concern: "character", Keys: keys})
//
// For the platform, the tunnel only reduces latency: a caller that gets no response falls back to the log. The
// package depends on neither gossip nor Kafka. Its user supplies node addresses and a Handler.
package tunnel
