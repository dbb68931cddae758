// Package browser runs Chromium for tests of web pages:
//
//	ctx := browser.New(t)
//	err := chromedp.Do(ctx, chromedp.Navigate(url), chromedp.Click("#go"))
//	text, err := chromedp.Run(ctx, chromedp.Text("#answer"))
//
// If Chromium is not installed, the test is skipped. .ci/setup installs it.
package browser

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
)

// within is the maximum lifetime of a browser.
const within = 10 * time.Minute

// New starts a browser with a fresh profile, which exits when the test ends. An uncaught exception
// or console error fails the test, unless it contains one of the expected texts.
func New(t testing.TB, expected ...string) context.Context {
	t.Helper()
	path := childproc.Need(t, "chromium", "chromium-browser", "google-chrome", "google-chrome-stable")
	options := append(chromedp.DefaultExecAllocatorOptions[:],
		chromedp.ExecPath(path), chromedp.WindowSize(1280, 900),
		chromedp.NoSandbox, // the sandbox does not work as root
		chromedp.DisableGPU, chromedp.Flag("disable-dev-shm-usage", true),
		// Even a headless browser renders its own toolbar and popups, which more than doubles the cost of starting it.
		// This flag replaces chromedp's default, whose values are the first two.
		chromedp.Flag("disable-features", "Translate,BlinkGenPropertyTrees,InitialWebUI,PreloadTopChromeWebUI,WebUIReloadButton,"+
			"WebUIOmniboxPopup,WebUIOmniboxAimPopup,WebUIOmniboxFullPopup,SpareRendererForSitePerProcess"),
		// Use a long timeout, because the browser can be slow to start on a busy machine.
		chromedp.WSURLReadTimeout(time.Minute),
	)
	ctx, cancel := context.WithTimeout(context.Background(), within)
	allocator, stop := chromedp.NewExecAllocator(ctx, options...)
	page, closePage := chromedp.NewContext(allocator)
	if err := chromedp.Do(page); err != nil {
		t.Fatalf("chromium does not start: %v", err)
	}
	messages := chromedp.Console(page)
	var faults []string
	var watching sync.WaitGroup
	watching.Go(func() {
		for m, err := range messages {
			if err != nil {
				return
			}
			has := func(text string) bool { return strings.Contains(m.String(), text) }
			if (m.IsException() || m.Type == chromedp.ConsoleError) && !slices.ContainsFunc(expected, has) {
				faults = append(faults, m.String()+" "+m.URL)
			}
		}
	})
	t.Cleanup(func() {
		if err := chromedp.Cancel(page); err != nil { // waits for the process
			t.Logf("the browser did not close by itself: %v", err)
		}
		closePage()
		stop()
		cancel()
		watching.Wait()
		if len(faults) > 0 {
			t.Errorf("the page has errors:\n\t%s", strings.Join(faults, "\n\t"))
		}
	})
	return page
}
