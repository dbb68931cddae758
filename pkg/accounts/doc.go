// Package accounts lets the users of an application sign up and log in with a password or with an OpenID provider:
//
//	accounts.Add(&app, accounts.Config{})
//
// That adds four Concerns, whose tables "make dev" drafts like any others, and HTTP routes below /auth. A user who has
// logged in is an end user whose name is [User].ID. See docs/guide/login.md for an introduction,
// docs/reference/accounts.md for the routes and limits, and docs/design/accounts.md for the protocol.
//
// The package must import only what an application can.
package accounts
