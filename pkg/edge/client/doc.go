// Package client calls edges from Go. A Client is a connection for generated
// stubs, over gRPC, over one WebSocket, or over plain HTTP:
//
//	c, err := client.New(client.Config{Addrs: []string{"edge-1:11371", "edge-2:11371"}})
//	defer c.Close()
//	game := rpgv1.NewRpgServiceClient(c)
//	answer, err := game.Trade(ctx, request)
//
// A request has an idempotency key, the caller's or one that is made for it, and is
// sent again, to the next edge if need be, until it is answered for good or its
// context ends: it takes effect once. Watch and Subscribe go on where they were
// when an edge is lost. Read shows every transaction whose response the client has seen.
//
//	                     ┌ requests: gathered into batches (Gather), or as they come
//	Client ─► edge in use ┤
//	                     └ streams: a bounded queue for each; one that is full is begun anew
//
// Whoever is slow holds up nobody else, and an edge that falls silent is replaced.
//
// The package imports edge/frame and the protos. It must not know the server.
package client
