package guide

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"

	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/chromedp"

	"github.com/rocketcycle/rocketcycle/test/internal/browser"
)

// This file has what a user does with a browser, other than filling in forms.

var screenshots = flag.String("screenshots", "", "directory for pictures of the pages")

// checkWidths checks that a test's only page fits a desktop and a phone.
func checkWidths(b browser.Tab) { checkPage(b, b.T.Name()) }

// checkPage checks that a page fits a desktop and a phone. The name is that of its pictures.
func checkPage(b browser.Tab, name string) {
	b.T.Helper()
	for _, width := range []int64{1280, 360} {
		b.Check(chromedp.Do(b.Ctx, chromedp.EmulateViewport(width, 800)))
		if got := must(chromedp.Run(b.Ctx, chromedp.Evaluate[int64]("document.documentElement.scrollWidth"))); got > width {
			b.T.Errorf("%s is %d pixels wide, in a window of %d", name, got, width)
		}
		if *screenshots != "" {
			picture := must(chromedp.Run(b.Ctx, chromedp.FullScreenshot(100)))
			b.Check(os.WriteFile(filepath.Join(*screenshots, fmt.Sprint(name, "-", width, ".png")), picture, 0o600))
		}
	}
}

// newDevice returns a tab that shares no cookies and no storage with b.
func newDevice(b browser.Tab) browser.Tab {
	ctx, closeTab := chromedp.NewContext(b.Ctx, chromedp.WithNewBrowserContext())
	b.T.Cleanup(closeTab)
	return browser.Tab{T: b.T, Ctx: ctx}
}

// visit loads a page, even if only its fragment differs from the current one.
func visit(b browser.Tab, url string) {
	b.T.Helper()
	b.Check(chromedp.Do(b.Ctx, chromedp.Navigate("about:blank"), chromedp.Navigate(url)))
}

// doubleClick clicks a button twice. The page's own timer sets the pause, so that load on the machine cannot stretch it.
func doubleClick(b browser.Tab, selector string) {
	b.T.Helper()
	b.Await(selector+":enabled", "")
	b.Eval(fmt.Sprintf(`{ const button = document.querySelector(%q); button.click(); setTimeout(() => button.click(), 300); } ""`,
		selector))
}

func setOffline(b browser.Tab, offline bool) {
	conditions := []*network.Conditions{{Offline: offline, DownloadThroughput: -1, UploadThroughput: -1}}
	must(chromedp.Call(b.Ctx, network.EmulateNetworkConditionsByRule,
		network.EmulateNetworkConditionsByRuleParams{MatchedNetworkConditions: conditions}))
	must(chromedp.Call(b.Ctx, network.OverrideNetworkState,
		network.OverrideNetworkStateParams{Offline: offline, DownloadThroughput: -1, UploadThroughput: -1}))
}

// linkPattern matches a link of the accounts to a site.
func linkPattern(site, purpose string) *regexp.Regexp {
	return regexp.MustCompile(regexp.QuoteMeta(site) + `/#` + purpose + `=[\w.~-]+`)
}
