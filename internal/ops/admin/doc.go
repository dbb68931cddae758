// Package admin implements the operator services of rkcy.admin.v1: Service inspects and manages a
// platform, and TransactionService handles single transactions. The edge and the portal serve them,
// and the command line calls Service in its own process.
//
//	s := admin.New(admin.Config{Log: log, Router: router, Types: types})
//	status, err := s.GetStatus(ctx, &adminv1.GetStatusRequest{})
//
// An operation that changes anything is recorded in the audit log on the platform topic before it
// runs. Errors have the code errcode.Unavailable if the brokers cannot be reached.
//
// The package must not depend on the edge or the processor. It only reads the records that they
// write.
package admin
