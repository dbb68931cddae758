package examples

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/chromedp"

	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/test/internal/browser"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// networkWorkload configures a run of offline/workload.ts.
type networkWorkload struct {
	// Name is that of the run's player.
	Name string `json:"name"`
	Seed uint64 `json:"seed,string"`
	// Cycles is the number of times that each fault strikes.
	Cycles int `json:"cycles"`
	// IdleMs, if not zero, replaces the client's default.
	IdleMs    int  `json:"idleMs,omitempty"`
	WebSocket bool `json:"webSocket"`
	// Without names the mechanism that a negative control disables.
	Without string `json:"without"`
	// Direct is the URL of an edge that suffers no faults, and Ports are those of the edges that do.
	Direct string `json:"direct"`
	Ports  []int  `json:"ports"`
	// Key is the development key of the edge at Direct.
	Key string `json:"key"`
	// Killer is the URL that kills the edge whose index is in the path, and returns the port of its replacement.
	Killer string `json:"killer"`
}

// The real client writes through proxies that drop, delay and blackhole its connections, while edges are killed. Its
// writes take effect in order and once, its screen shows them after each wait, and all screens catch up in the end.
func TestTypeScriptOnBadNetwork(t *testing.T) {
	script := filepath.Join(bundleOfflineTests(t), "workload.mjs")
	f := newFleet(t, 0)
	t.Logf("-seed=%d", *programtest.Seed)
	quick := networkWorkload{Seed: *programtest.Seed, Cycles: 1, IdleMs: 1000}
	for name, webSocket := range map[string]bool{"requests": false, "websocket": true} {
		t.Run(name, func(t *testing.T) {
			w := quick
			if !testing.Short() { // each silence then takes ten seconds to notice
				w.Cycles, w.IdleMs = 3, 0
			}
			w.Name, w.WebSocket = name, webSocket
			out, err := f.runWorkload(t, script, w)
			if err != nil {
				t.Errorf("the workload failed: %v", err)
			}
			t.Log(out)
		})
	}
	for _, control := range []struct {
		without, want string
		cycles        int // at most; the run ends with its first violation
	}{
		{"order", "wrong result", 20},
		{"sync", "stale screen", 20},
		{"keys", "wrong result", 20},
		{"silence", "no convergence", 0},
	} {
		t.Run("without "+control.without, func(t *testing.T) {
			if testing.Short() && control.without != "order" {
				t.Skip("one negative control is enough for a short run")
			}
			w := quick
			w.Name, w.Without, w.Cycles = "without"+control.without, control.without, control.cycles
			if out, _ := f.runWorkload(t, script, w); !strings.Contains(out, "VIOLATION: "+control.want) {
				t.Errorf("the workload did not find a violation of the kind %q:\n%s", control.want, out)
			}
		})
	}
}

// runWorkload runs the script against two new edges, which it kills on request, and returns the script's output.
func (f *fleet) runWorkload(t *testing.T, script string, w networkWorkload) (string, error) {
	t.Helper()
	launch := func() *programtest.Process {
		return programtest.LaunchCommand(t, programtest.BuildRPG(t), f.system.Env(), "run --role edge", "-f", f.system.File)
	}
	edges := []*programtest.Process{launch(), launch()}
	for _, edge := range edges {
		w.Ports = append(w.Ports, httpPort(edge.AwaitReady()))
	}
	// Only the test's own goroutine may start processes, because that can end the test.
	kills, ports := make(chan int, 1), make(chan int, 1)
	killer := httptest.NewServer(http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		index, _ := strconv.Atoi(r.URL.Path[1:]) // only the script calls this
		kills <- index
		select {
		case port := <-ports:
			_, _ = fmt.Fprint(out, port) // the script may have ended
		case <-t.Context().Done():
		}
	}))
	t.Cleanup(killer.Close)
	w.Direct, w.Key, w.Killer = "http://"+f.core.Addresses.HTTP, f.core.Addresses.APIKey, killer.URL
	argument, err := json.Marshal(w)
	if err != nil {
		t.Fatal(err)
	}
	node := programtest.Spawn(t, exec.Command("node", script, string(argument)))
	for {
		select {
		case i := <-kills:
			edges[i].Kill()
			edges[i] = launch().AwaitReady()
			ports <- httpPort(edges[i])
		case <-node.Done:
			if !node.Cmd.ProcessState.Success() {
				return node.Log(), &exec.ExitError{ProcessState: node.Cmd.ProcessState}
			}
			return node.Log(), nil
		}
	}
}

func httpPort(p *programtest.Process) int {
	p.T.Helper()
	address, err := net.ResolveTCPAddr("tcp", p.Addresses.HTTP)
	if err != nil {
		p.T.Fatal(err)
	}
	return address.Port
}

// A page with React's useOptimistic goes offline, takes three edits, and comes back. It shows each edit at once, and
// from then on never shows an older party, or a character twice.
func TestBrowserEditsOffline(t *testing.T) {
	childproc.Need(t, "chromium", "chromium-browser", "google-chrome", "google-chrome-stable")
	files := http.FileServer(http.Dir(bundleOfflineTests(t)))
	f := newFleet(t, 0)
	routes := http.NewServeMux()
	routes.Handle("/", f.relay(f.core))
	routes.Handle("/party/", http.StripPrefix("/party", files))
	site := httptest.NewServer(routes)
	t.Cleanup(site.Close)
	p := &gamePage{t, browser.New(t, "Failed to load resource", "WebSocket connection")}
	if err := chromedp.Do(p.ctx, chromedp.Navigate(site.URL+"/party/")); err != nil {
		t.Fatal(err)
	}
	p.await(".member", "Brock")

	p.setOffline(true)
	p.await("#status", "Offline, 0 waiting")
	p.fill("#fullname", "Thora")
	p.click("#recruit")
	p.await(".member", "Brock", "Thora")
	p.click(".member:nth-of-type(2)") // this edit would fail if it overtook the first
	p.await(".member", "Brock", "Thora the Bold")
	p.fill("#fullname", "Ulla")
	p.click("#recruit")
	p.await("#status", "Offline, 3 waiting")

	p.setOffline(false)
	p.until("all edits are saved and shown", "return record.synced === 3")
	p.await("#status", "Online, 0 waiting")
	// React needs a moment to drop the optimistic rows, which is when a flicker would come. A later change marks its end.
	p.eval(fmt.Sprintf(`fetch("/v1/characters", {method: "POST", headers: {"content-type": "application/json", "x-api-key": %q},
		body: JSON.stringify({player_id: "p1", fullname: "Vidar"})}); ""`, f.core.Addresses.APIKey))
	p.await(".member", "Brock", "Thora the Bold", "Ulla", "Vidar")
	const want = "Brock | Brock, Thora | Brock, Thora the Bold | Brock, Thora the Bold, Ulla | Brock, Thora the Bold, Ulla, Vidar"
	if got := p.eval(`record.shown.join(" | ")`); got != want {
		t.Errorf("the page has shown\n\t%s\nwant\n\t%s", got, want)
	}
}

// setOffline cuts or restores the browser's network, and tells the page as a real change would.
func (p *gamePage) setOffline(offline bool) {
	p.t.Helper()
	err := chromedp.Do(p.ctx, chromedp.Func(func(ctx context.Context, t *chromedp.Target) error {
		conditions := []*network.Conditions{{Offline: offline, DownloadThroughput: -1, UploadThroughput: -1}}
		_, err := cdp.Call(ctx, t, network.EmulateNetworkConditionsByRule,
			network.EmulateNetworkConditionsByRuleParams{MatchedNetworkConditions: conditions})
		if err != nil {
			return err
		}
		_, err = cdp.Call(ctx, t, network.OverrideNetworkState,
			network.OverrideNetworkStateParams{Offline: offline, DownloadThroughput: -1, UploadThroughput: -1})
		return err
	}))
	if err != nil {
		p.t.Fatal(err)
	}
}

// bundleOfflineTests returns a directory with the programs of the directory offline.
func bundleOfflineTests(t *testing.T) string {
	t.Helper()
	childproc.Need(t, "npm")
	programtest.BuildRPG(t) // it builds the client, which must not happen twice at once
	dir := t.TempDir()
	out, err := exec.CommandContext(t.Context(), "../../tools/typescript.sh", "offline", dir).CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	if strings.HasPrefix(string(out), "SKIPPED") { // Node.js is too old, which is an error in CI
		t.Skip(string(out))
	}
	return dir
}
