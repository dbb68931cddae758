// Package node assembles the components that one process runs. It holds no logic of its own: it turns
// an Application and a platform file into the configuration of each component, starts the components,
// and stops them in order.
//
//	n, err := node.New(node.Config{Application: app, Platform: cfg, Roles: node.AllRoles()})
//	...
//	err = n.Run(ctx) // until ctx is done; n.Ready() is closed once the node is serving
//
// The roles of a node select its components:
//
//	every role   control/member, edge/peers
//	processor    processor, control/generation.Tracker
//	storage      storage/writer, flows/changehandler, flows/jobrun, storage/history
//	edge         the edge server, edge/submit, edge/reads, edge/push, flows/trigger, ops/admin
//	portal       ops/portal, ops/admin
//	admin        control/maintenance, which the processor and storage roles run too
//
// A component that fails is restarted with backoff while the rest keep running. On shutdown the edge
// drains first, then the processor and the storage workers.
package node
