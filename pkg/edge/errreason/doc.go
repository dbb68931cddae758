// Package errreason has the reasons that an edge gives in the google.rpc.ErrorInfo of an error. They tell
// apart errors that have the same code.
package errreason
