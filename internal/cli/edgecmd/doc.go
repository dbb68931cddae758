// Package edgecmd builds a command-line interface for a gRPC service. Each RPC becomes a command
// whose arguments are the fields of the request.
//
//	edge := edgecmd.New(edgecmd.Config{
//		App:     "rpg",
//		Service: rpgv1.File_rpg_v1_edge_proto.Services().ByName("RpgService"),
//	})
//	root.AddCommand(edge)
//
// CreatePlayer becomes "edge create player", Trade becomes "edge trade".
// Arguments are field=value:
//
//	username=brock01            a field of the request or of a nested message
//	                            (player.username), if the name is unambiguous
//	currency.gold=5             nested fields by path
//	lhs=ID                      a message's only ID field
//	tags=a tags=b               lists by repetition
//	items={"id":"i1"}           messages as JSON
//	state=ACTIVE                enums by name
//	labels.color=red            maps by key
//
// If the request has an update mask, it is filled with the fields that were set, including fields
// inside a JSON value. Outgoing metadata in the command's context is sent with the request. Control
// characters from the server are escaped in both text and JSON output. Errors have type *ExitError,
// which carries the exit code for main.
//
// The package works from descriptors and does not depend on any application's service.
package edgecmd
