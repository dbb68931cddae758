// Package edgetest runs a real edge server in a test, and provides clients for gRPC, HTTP,
// WebSocket, Connect and gRPC-Web.
//
//	func TestTrade(t *testing.T) {
//		r := concerntest.NewRunner(t, concerntest.Config{Concerns: concerns, Functions: game.Functions})
//		e := edgetest.Start(t, edgetest.Config{Services: []service.Definition{game}, Runner: r})
//		e.Each(t, func(t *testing.T, conn grpc.ClientConnInterface) {
//			client := rpgv1.NewRpgServiceClient(conn)
//			…
//		})
//	}
//
// The test supplies the transaction runner. With a concerntest.Runner, the edge is the only server
// and time is simulated. With a platformtest.Platform, transactions pass through a broker,
// processors and storage. A Platform can also start complete edge nodes, which offer the same
// Clients.
//
//	                  ┌── Disconnect     ┌── Inject: Reject, LoseResponse, Block
//	test ► GRPC, HTTP, WebSocket ► edge ─┴► Runner: concerntest, platformtest, your own
//
// To test functions and handlers without an edge, use package concerntest.
package edgetest
