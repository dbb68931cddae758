// Package errreason defines the reasons that an edge reports in google.rpc.ErrorInfo. They
// distinguish errors that have the same code.
package errreason
