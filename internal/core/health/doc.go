// Package health declares the kinds of problems that a platform reports. Status, the alerts and the portal all show the
// same problems, with the severity that is declared here.
//
//	health.CommitsLost.New(cause, remedy)
//
// Package monitor finds the problems that only a process itself can see, and package healthcheck those of the whole
// platform; see docs/design/health.md. Every component may report problems, so this package must not depend on any.
package health
