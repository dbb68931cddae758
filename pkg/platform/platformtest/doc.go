// Package platformtest runs a complete platform inside a test. It starts the real edge, processors
// and storage workers on an embedded broker, in under two seconds.
//
//	func TestTransfer(t *testing.T) {
//		p := platformtest.Start(t, platformtest.Config{Application: application()})
//		client := shopv1.NewShopClient(p.Conn())
//		…
//		p.Verify() // nothing in flight, no locks left, and the database matches the log
//	}
//
// Storage is in memory by default. To use PostgreSQL, set DSN:
//
//	platformtest.Config{Application: application(), DSN: platformtest.Database(t)}
//
// A test can inject failures into handlers (Platform.Inject), processors (Processor), edges
// (Platform.StartEdge), client connections (Platform.Clients), the broker (Platform.PauseBroker)
// and the database (Platform.StopStorage). With a Clock, it also controls when deadlines and delays
// expire.
//
// To test handlers in isolation, use package concerntest, which is faster.
//
//	      Disconnect ──┐                ┌── Inject, Freeze, Kill
//	test ► Clients, Conn ► edge ► processors ► storage ► memory, or PostgreSQL
//	       Run ────────────┘└─ broker ─┘           └── StopStorage
//	                             └── PauseBroker
package platformtest
