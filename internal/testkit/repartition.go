package testkit

import (
	"strings"
	"testing"
)

// Repartition calls update, which runs a "platform update" that changes partitions, and returns its error with the text
// that the command printed. On a busy machine, the change may not fit into the pause of the processors. Repartition then
// repeats it a few times, as the error advises. Any other failure ends the test.
func Repartition(t testing.TB, update func() error) {
	t.Helper()
	const maxAttempts = 4
	for attempt := 1; ; attempt++ {
		err := update()
		if err == nil {
			return
		}
		if attempt == maxAttempts || !strings.Contains(err.Error(), "nothing was changed, try again") {
			t.Fatalf("platform update, attempt %d: %v", attempt, err)
		}
		t.Logf("platform update, attempt %d: %v", attempt, err)
	}
}
