// Package testkit and its subpackages hold the scaffolding that serves only this repository's own tests: launchers for
// servers, fixtures, conformance suites, and small helpers. No shipped program and no public package imports
// them, which test/depstest enforces.
//
// Whatever applications need for their tests, such as the embedded broker, belongs elsewhere. This package itself
// imports only the standard library, so that the tests of any package can use it.
package testkit
