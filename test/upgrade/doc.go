// Package upgrade tests the two promises of the changelog. What users have stored with any release opens in today's
// code, and their programs for the latest release keep working after the changelog's upgrade steps.
//
// The tests run programs that the go command does not know about, so run them with -count=1.
package upgrade
