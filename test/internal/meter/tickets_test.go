package meter

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// copiedCode matches a constant, or a method without its receiver.
var copiedCode = regexp.MustCompile(`(?ms)^const ([^\n]*\n)|^func \(\w+\)( .*?^}\n)`)

func TestTicketsCodeMatchesExample(t *testing.T) {
	read := func(path string) string {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	example := read("../../../examples/tickets/service.go") + read("../../../examples/tickets/seat.go")
	copies := copiedCode.FindAllStringSubmatch(read("tickets.go"), -1)
	if len(copies) == 0 {
		t.Fatal("found no code in tickets.go")
	}
	for _, match := range copies {
		if !strings.Contains(example, match[1]+match[2]) {
			t.Errorf("the example has changed; update this code in tickets.go:\n%s", match[0])
		}
	}
}
