// Package push streams instance changes to clients. It implements
// rkcy.edge.v1.PushService:
//
//	service := push.New(push.Config{...})
//	server, err := edge.NewServer(cfg, runner, service.Service(), ...)
//	...
//	service.Start(log)  // once the log can be read
//	defer service.Close()
//
// All events are derived from the log, so every edge reports the same events:
//
//	change feed ─► instances ─► topic ─► subscriber
//
// An event sent to many clients is encoded once. Package live serves the live lists, from the same feeds.
//
// The package imports edge, txn and logreader. It must access the log only through the Log interface.
package push
