// Package auth identifies the callers of an edge and assigns their roles.
//
// A caller presents a JWT from a configured Issuer, an API key whose hash is in
// the key file, or a client certificate whose name is in the key file. The result is a Principal
// with a name and a Role. Each role includes the ones above it:
//
//	viewer     read
//	submitter  run transactions
//	operator   cancel, retry, pause, redrive and purge
//	admin      change the platform
//
// These are the roles of staff. A valid JWT without any of them identifies an end user.
//
// This package only authenticates. A method declares the role it requires with the option
// rkcy.edge.v1.method.role, and admits end users with the option end_users. Package edge enforces both.
//
//	a, err := auth.New(auth.Config{KeyFile: "keys.txt", Issuers: []auth.Issuer{{URL: "https://id.example", Audience: "rpg"}}})
//	defer a.Close()
//	server, err := edge.New(edge.Config{Authenticator: a}, services...)
//
// Files are reloaded when they change. Errors have the code errcode.Unauthenticated, or
// errcode.Unavailable if a token cannot be checked because its issuer's keys cannot be fetched. They
// never contain the key or token.
//
// The package imports txn, and must not depend on Kafka or gRPC.
package auth
