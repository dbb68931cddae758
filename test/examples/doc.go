// Package examples tests the programs in examples/ as their users meet them: on the command line, with bad input, in
// browsers, on bad networks and behind a sign-in.
package examples
