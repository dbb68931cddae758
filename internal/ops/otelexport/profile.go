package otelexport

import (
	"cmp"
	"fmt"
	"net/http"
	"net/netip"
	"runtime/pprof"
	"strconv"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/base/weborigin"
)

// maxProfileSeconds limits the duration of a CPU profile.
const maxProfileSeconds = 300

// serveProfile serves /debug/pprof/{name}. It does not use net/http/pprof, whose import would add unprotected handlers
// to the http.DefaultServeMux of every application.
func (c Config) serveProfile(w http.ResponseWriter, r *http.Request) {
	// The port has no TLS, so credentials must not cross the network.
	if from, err := netip.ParseAddrPort(r.RemoteAddr); err != nil || !from.Addr().IsLoopback() || !weborigin.Local(r.Host) {
		http.Error(w, "profiles are served only on loopback; use ssh -L or kubectl port-forward", http.StatusForbidden)
		return
	}
	if c.RequireAdmin == nil {
		http.NotFound(w, r)
		return
	}
	if err := c.RequireAdmin(r); err != nil {
		http.Error(w, err.Error(), http.StatusForbidden)
		return
	}
	name, query := r.PathValue("name"), r.URL.Query()
	switch profile := pprof.Lookup(name); {
	case name == "profile":
		serveCPUProfile(w, r)
	case profile == nil:
		http.Error(w, fmt.Sprintf("there is no profile %q; use profile, heap, allocs or goroutine", name), http.StatusNotFound)
	case query.Has("seconds"):
		http.Error(w, "only the CPU profile has a duration; compare two profiles with go tool pprof -base", http.StatusBadRequest)
	default:
		debug, _ := strconv.Atoi(query.Get("debug"))
		_ = profile.WriteTo(w, debug) // fails only if the client has gone
	}
}

func serveCPUProfile(w http.ResponseWriter, r *http.Request) {
	text := cmp.Or(r.URL.Query().Get("seconds"), "30")
	seconds, err := strconv.Atoi(text)
	if err != nil || seconds < 1 || seconds > maxProfileSeconds {
		http.Error(w, fmt.Sprintf("seconds is %q; use a number from 1 to %d", text, maxProfileSeconds), http.StatusBadRequest)
		return
	}
	duration := time.Duration(seconds) * time.Second
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(duration + writeTimeout))
	if err := pprof.StartCPUProfile(w); err != nil {
		http.Error(w, "another CPU profile is running; try again when it has ended", http.StatusConflict)
		return
	}
	defer pprof.StopCPUProfile()
	_ = supervise.Sleep(r.Context(), duration)
}
