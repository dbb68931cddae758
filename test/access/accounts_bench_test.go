package access

import (
	"fmt"
	"log/slog"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	attemptsv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/attempts/proto/attempts/v1"
)

const benchPassword = "a password for benchmarks"

// BenchmarkLogins reports how long 100 users behind one address take to log in at once, and which part of their rate
// other transactions keep during floods of wrong passwords. The clients run in the same process as the platform.
//
//	go test -C test ./access -run '^$' -bench Logins -benchtime 1x
func BenchmarkLogins(b *testing.B) {
	p := startAccounts(b, slog.LevelWarn, "")
	const users = 100
	b.ReportMetric(p.allAtOnce("signup", users).Seconds(), "s/100-sign-ups")
	b.ReportMetric(p.allAtOnce("login", users).Seconds(), "s/100-logins")

	// The measurements alternate, because the speed of a shared machine drifts.
	rates := map[int]float64{}
	const rounds = 3
	for range rounds {
		for _, addresses := range []int{0, 1, 1000} {
			rates[addresses] += p.rateDuringFlood(addresses) / rounds
		}
	}
	b.ReportMetric(rates[0], "txns/s")
	b.ReportMetric(100*rates[1]/rates[0], "%-with-1-address")
	b.ReportMetric(100*rates[1000]/rates[0], "%-with-1000-addresses")
}

// allAtOnce returns the time until every user has succeeded. Like our clients, they retry when the edge tells them to.
func (p *accountsPlatform) allAtOnce(route string, users int) time.Duration {
	began := time.Now()
	var clients sync.WaitGroup
	for n := range users {
		clients.Go(func() {
			for {
				response, text := p.send(http.MethodPost, "/auth/"+route,
					map[string]any{"name": fmt.Sprint("user", n), "password": benchPassword})
				wait, err := strconv.Atoi(response.Header.Get("Retry-After"))
				if err != nil {
					if response.StatusCode != http.StatusOK {
						p.t.Errorf("%s: %s", route, text)
					}
					return
				}
				time.Sleep(time.Duration(wait) * time.Second)
			}
		})
	}
	clients.Wait()
	return time.Since(began)
}

// rateDuringFlood returns the transactions per second of 64 clients, while 200 wrong passwords per second arrive from the
// given number of addresses. They name no account, so that no lockout spares the edge a hash.
func (p *accountsPlatform) rateDuringFlood(addresses int) float64 {
	const duration = 2 * time.Second
	staff, end := p.staff(), time.Now().Add(duration)
	var done atomic.Int64
	var clients sync.WaitGroup
	for n := range 64 {
		clients.Go(func() {
			for time.Now().Before(end) {
				must(staff.Count(p.t.Context(), &attemptsv1.Guarded{Id: fmt.Sprint(n)}))
				done.Add(1)
			}
		})
	}
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for n := 0; addresses > 0 && time.Now().Before(end); n++ {
		<-tick.C
		// Each flood has new addresses, which have not reached their limit yet.
		from := fmt.Sprintf("10.%d.%d.%d", end.Unix()%256, n%addresses/256, n%addresses%256)
		clients.Go(func() {
			p.send(http.MethodPost, "/auth/login", map[string]any{"name": fmt.Sprint("nobody", n), "password": "a guess"},
				"X-Forwarded-For", from, "Grpc-Timeout", fmt.Sprint(max(time.Until(end).Milliseconds(), 1), "m"))
		})
	}
	clients.Wait()
	return float64(done.Load()) / duration.Seconds()
}
