// Package access tests that no path shows an end user more than the visibility rules allow. It finds the methods of
// an edge by gRPC reflection, and calls each of them on every protocol as every kind of caller. It does so for the rpg,
// the shop, an application with tenants and a predicate, and one with memberships.
package access
