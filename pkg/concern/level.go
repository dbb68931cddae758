package concern

// Level is how much of an instance an end user sees. If a Concern's visibility rule has the option custom, its handler
// has a Visibility method that returns one.
type Level int

const (
	// None means that the instance does not exist for the caller.
	None Level = iota
	// Shared means that the caller sees the instance without its private fields.
	Shared
	// Full means that the caller sees the whole instance.
	Full
)
