// Package depstest checks the structure of the root module: the direction of imports, the public
// API, and the headers of if and switch statements.
//
// testdata/api.txt lists the public API. After a deliberate change to it, run
//
//	go test -C test ./depstest -run TestAPIMatchesListing -update
//
// and review the difference.
package depstest
