// Package auth identifies the callers of an edge and assigns their roles. A hand-written method or an interceptor
// finds its caller with [PrincipalFrom]:
//
//	if who, ok := auth.PrincipalFrom(ctx); ok && who.EndUser() {
//		slog.InfoContext(ctx, "export requested", "user", who.Name)
//	}
//
// A transaction function or a command handler uses the Caller method of its txn.Tx or concern.Context instead.
//
// A caller presents a JWT from a configured Issuer, an API key whose hash is in
// the key file, or a client certificate whose name is in the key file. The result is a Principal
// with a name and a Role. Each role includes the ones above it:
//
//	viewer     read
//	submitter  run transactions
//	operator   cancel, retry, pause and redrive
//	admin      change the platform
//
// These are the roles of staff. A valid JWT without any of them identifies an end user.
//
// This package only authenticates. A method declares what it requires of staff with the options
// rkcy.edge.v1.method.role and permission, and admits end users with the option end_users. Package edge enforces them.
//
// The platform creates its [Authenticator] from the section edge.auth of the platform file. In tests, packages edgetest
// and platformtest issue tokens for any [Principal].
//
// Files are reloaded when they change. Errors have the code errcode.Unauthenticated, or
// errcode.Unavailable if a token cannot be checked because its issuer's keys cannot be fetched. They
// never contain the key or token.
package auth
