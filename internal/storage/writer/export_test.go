package writer

// CheckWith exports check for tests.
var CheckWith = check
