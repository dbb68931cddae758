// Package admin is the rkcy.admin.v1 service: what operators ask of a platform, and
// do with it. The edge and the portal serve it, and the command line calls it in its
// own process.
//
//	s := admin.New(admin.Config{Log: log, Router: router, Types: types})
//	status, err := s.GetStatus(ctx, &adminv1.GetStatusRequest{})
//
// Whatever changes something is written to the audit log on the platform topic before
// it is done, and how it ended afterwards. Errors have errcode.Unavailable while the
// brokers are away.
//
// The package knows topics and the published configuration. It must not know edges
// and processors: it reads what they have written.
package admin
