package concern

// Level is how much of an instance an end user sees. If a Concern's visibility rule has the option custom, you decide
// that in a pure method of the type that has its handlers:
//
//	func (Club) Visibility(c txn.Caller, club *clubv1.Club) concern.Level {
//		if slices.Contains(club.GetMembers(), c.Name) {
//			return concern.Full
//		}
//		return concern.None
//	}
type Level int

const (
	// None means that the instance does not exist for the caller.
	None Level = iota
	// Shared means that the caller sees the instance without its private fields.
	Shared
	// Full means that the caller sees the whole instance, and counts as its owner.
	Full
)
