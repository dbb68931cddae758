// Package memberships tells an edge which role an end user has in a tenant. See docs/design/members.md#at-the-edge.
//
// The edge holds no copy of the memberships. It reads one after the data of each response that needs it, and keeps
// reading those on which a stream depends. Nothing has to reach the edge for a removal to take effect.
//
// The package must not depend on the gateway.
package memberships
