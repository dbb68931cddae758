// Package portal contains and serves the pages of the web portal.
//
//	edge.Config{Wrap: portal.Config{}.Wrap, …}
//
// The pages are plain HTML, CSS and JavaScript modules embedded in the program. They contact only
// the host that served them, and get all data from its API: TransactionService, PlatformService and
// PortalService. They have no more access than any other client, because
// the wrapped server makes all authorization decisions.
//
// A Sampler keeps the recent past for their charts. The package knows the rest of the platform only by its API.
package portal
