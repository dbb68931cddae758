// Package upgrade tests the two promises of the changelog against each release that package release lists: what users
// have stored opens in today's code, and their programs keep working after the changelog's upgrade steps.
//
// The tests run programs that the go command does not know about, so run them with -count=1.
package upgrade
