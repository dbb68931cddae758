package platform

// ExitError is an error with an exit code, which one of Application.Commands can return.
type ExitError struct {
	// Code is the program's exit code.
	Code int
	// Err is the error that the program prints.
	Err error
}

// Error returns the text of Err.
func (e *ExitError) Error() string { return e.Err.Error() }

// Unwrap returns Err.
func (e *ExitError) Unwrap() error { return e.Err }

// The exit codes of the built-in commands, for use in an ExitError.
const (
	// ExitOther is for any failure that has no code of its own.
	ExitOther = 1
	// ExitUsage means that the command line is invalid.
	ExitUsage = 2
	// ExitRejected means that the platform has rejected the request.
	ExitRejected = 3
	// ExitUnavailable means that the platform could not be reached, or did not respond in time.
	ExitUnavailable = 4
)
