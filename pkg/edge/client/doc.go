// Package client is the Go client for edges. A Client is a connection for generated gRPC stubs:
//
//	c, err := client.New(client.Config{Addrs: []string{"edge-1:11371", "edge-2:11371"}})
//	defer c.Close()
//	game := rpgv1.NewRpgServiceClient(c)
//	answer, err := game.Trade(ctx, request)
//
// Each request with side effects has an idempotency key, which the client generates if the caller
// supplies none. The client can therefore retry a request, on another edge if necessary, and it
// still takes effect only once. If it gives up without learning the outcome, it returns an
// UnknownOutcomeError with the key, and if the request has taken effect but its response is lost, a CommittedError.
// Neither is a failure. Subscribe and SubscribeList resume from their last position after a
// failover or an outage of any length. Read reflects every transaction whose response the client has received.
//
// Concurrent calls share one gRPC stream, so use one Client for the whole process. Each call still has its own
// credentials, deadline and error, and a slow call does not delay the others.
//
// A slow stream receiver does not block other calls. If the edge ends its stream for being slow,
// Subscribe and SubscribeList resume it. The client fails over from an edge that stops responding.
//
// Package edge defines the headers that a request can carry, and package errreason the reasons of its errors. In tests,
// edgetest.Client returns a Client for edges that can be made to fail.
package client
