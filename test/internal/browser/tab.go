package browser

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
)

// Tab is a page in a browser. Its methods fail the test on an error.
type Tab struct {
	T   *testing.T
	Ctx context.Context //nolint:containedctx // chromedp identifies a tab by its context
}

// Await waits until the words of an element contain want.
func (b Tab) Await(selector, want string) {
	b.T.Helper()
	want = strings.Join(strings.Fields(want), " ")
	for late := time.Now().Add(2 * time.Minute); ; time.Sleep(100 * time.Millisecond) {
		text, err := chromedp.Run(b.Ctx, chromedp.Evaluate[string](fmt.Sprintf("document.querySelector(%q).innerText", selector)))
		if err == nil && strings.Contains(strings.Join(strings.Fields(text), " "), want) {
			return
		}
		if time.Now().After(late) {
			b.T.Fatalf("%s shows %q, %v; want %q", selector, text, err, want)
		}
	}
}

// Eval returns the value of a script, which must be a string.
func (b Tab) Eval(script string) string {
	b.T.Helper()
	result, err := chromedp.Run(b.Ctx, chromedp.Evaluate[string](script))
	b.Check(err)
	return result
}

// Submit waits for a form, fills in the fields, which are pairs of a name and a value, and sends it.
func (b Tab) Submit(form string, fields ...string) {
	b.T.Helper()
	b.Await(form+" button:enabled", "")
	script := fmt.Sprintf("form = document.querySelector(%q);", form)
	for field := range slices.Chunk(fields, 2) {
		script += fmt.Sprintf("form.elements[%q].value = %q;", field[0], field[1])
	}
	b.Eval(script + `form.requestSubmit(); ""`)
}

// Check fails the test if err is not nil.
func (b Tab) Check(err error) {
	b.T.Helper()
	if err != nil {
		b.T.Fatal(err)
	}
}
