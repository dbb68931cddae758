package faults

import (
	"context"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/isolation"
)

var (
	leaksFor = flag.Duration("leaks", 20*time.Second, "duration of the leaks scenario")
	profiles = flag.String("profiles", "",
		"directory for the measurements of the leaks scenario, and for heap profiles taken early and at the end")
)

// allowance limits the growth of a measurement to most + share*mean, where mean is the mean of the
// samples.
type allowance struct{ most, share float64 }

// usage tracks a process's use of one resource over time.
type usage struct {
	what string
	allowance
	trend trend
}

// meter tracks the resources that processes use.
type meter struct {
	// memory and heap are in MiB.
	memory, heap, files, goroutines allowance
	all                             []*usage
}

// sample measures a process, x seconds after the start.
func (m *meter) sample(name string, p *process, x float64) {
	add := func(what string, may allowance, y float64) {
		i := slices.IndexFunc(m.all, func(u *usage) bool { return u.what == name+what })
		if i < 0 {
			i, m.all = len(m.all), append(m.all, &usage{what: name + what, allowance: may})
		}
		m.all[i].trend.add(x, y)
	}
	add(": MiB in memory", m.memory, float64(residentBytes(p.t, p.cmd.Process.Pid))/(1<<20))
	add(": open files", m.files, float64(openFiles(p.t, p.cmd.Process.Pid)))
	if n, told := said(p, lastGoroutines); told {
		add(": goroutines", m.goroutines, n)
	}
	if n, told := said(p, lastLive); told {
		add(heapOf, m.heap, n/(1<<20))
	}
}

// check logs the measurements from the given second onward, and fails the test if one of them grew
// too much. perSecond is the rate of operations.
func (m *meter) check(t testing.TB, from, perSecond float64) {
	t.Helper()
	for _, u := range m.all {
		late := u.trend.since(from)
		slope, mean := late.line()
		each := ""
		if strings.HasSuffix(u.what, heapOf) && perSecond > 0 {
			each = fmt.Sprintf(", %+.1f bytes per operation", slope*(1<<20)/perSecond)
		}
		t.Logf("%-40s mean %8.1f, %+.3f a minute%s, %d samples: %s", u.what, mean, 60*slope, each, len(late.x), u.trend.some(16))
		if len(late.x) < 3 {
			t.Errorf("%s: %d samples", u.what, len(late.x))
		}
		if err := u.check(from); err != nil {
			t.Error(err)
		}
	}
}

// check returns an error if the measurement grew by more than the allowed amount. It ignores
// samples taken before the given time.
func (u *usage) check(from float64) error {
	t := u.trend.since(from)
	slope, mean := t.line()
	if grew, may := t.growth(), u.most+u.share*mean; grew > may {
		return fmt.Errorf("%s grew by %.1f around %.1f, %.2f a minute; at most %.1f are allowed", u.what, grew, mean, 60*slope, may)
	}
	return nil
}

// usage.check reports steady growth, but accepts noisy or declining measurements.
func TestTrendFindsGrowth(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	series := func(slope, noise float64) error {
		u := &usage{what: "x", allowance: allowance{5, 0.1}}
		for i := range 60 {
			u.trend.add(float64(i), 100+slope*float64(i)+noise*(rng.Float64()-0.5))
		}
		return u.check(10)
	}
	for _, c := range []struct {
		slope, noise float64
		grows        bool
	}{{0, 0, false}, {0, 30, false}, {-1, 30, false}, {0.1, 1, false}, {1, 0, true}, {1, 30, true}} {
		if err := series(c.slope, c.noise); (err != nil) != c.grows {
			t.Errorf("%+v: %v", c, err)
		}
	}
	// A cache that fills and then levels off is accepted, unless there is also a leak.
	for _, leak := range []float64{0, 0.2} {
		u := &usage{what: "x", allowance: allowance{most: 2}}
		for i := range 120 {
			u.trend.add(float64(i), 10+min(float64(i), 40)+leak*float64(i)+rng.Float64())
		}
		if err := u.check(60); (err != nil) != (leak > 0) {
			t.Errorf("a leak of %v: %v", leak, err)
		}
	}
	var none trend
	if none.growth() != 0 {
		t.Error("an empty trend has nonzero growth")
	}
	one := trend{x: []float64{1}, y: []float64{5}}
	if slope, mean := one.line(); slope != 0 || math.Abs(mean-5) > 1e-9 {
		t.Errorf("%v %v", slope, mean)
	}
}

// leaks is the scenario that looks for small leaks. It runs transfers between accounts whose size stays
// constant, and samples the memory, goroutines and open files of every process. During the first
// half of the run, bounded caches are allowed to fill. During the
// second half, no measurement may keep growing.
//
// The live heap is measured directly after a garbage collection, and may grow by 1 MiB. In a
// 15-minute run that is about 10 bytes per transfer, so leaking even one id per transfer fails the
// test.
func leaks(t *testing.T) {
	a := shared(t)
	// Allow more growth in a short run, in which the caches do not fill and the heaps are still
	// growing toward the garbage collector's target size.
	memory, live := 4.0, 1.0
	if *leaksFor < 10*time.Minute {
		memory, live = 48, 3
	}
	if *profiles != "" {
		if err := os.MkdirAll(*profiles, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	measured := func(s *site) { s.Exact, s.Profiles = true, *profiles }
	running := map[string]*process{
		"processor": a.launch("processor", processor, measured),
		"storage":   a.launch("storage", storer, measured),
		"edge":      a.launch("edge", edger, measured),
	}
	for _, p := range running {
		p.await()
	}
	l := newLoad(t, *seed, running["edge"])
	l.create()
	m := meter{memory: allowance{memory, 0.03}, files: allowance{4, 0.02}, goroutines: allowance{8, 0.05}, heap: allowance{live, 0}}
	began := time.Now()
	ctx, cancel := context.WithTimeout(t.Context(), *leaksFor)
	defer cancel()
	var ok, unknown atomic.Int64
	var wg sync.WaitGroup
	for i := range clients / 2 {
		wg.Go(func() {
			rng := source(uint64(500 + i))
			for ctx.Err() == nil {
				amount := rng.Int64N(21) - 10
				_, err := call(context.Background(), running["edge"].connect(), []step{
					{Concern: left, Key: key(rng.IntN(perConcern)), Command: commandMove, Entry: entry{0, -amount}.String()},
					{Concern: right, Key: key(rng.IntN(perConcern)), Command: commandMove, Entry: entry{0, amount}.String()},
				})
				switch outcome, strange := isolation.OutcomeOf(err); {
				case strange != nil:
					t.Error(strange)
					return
				case outcome == isolation.OK:
					ok.Add(1)
				case outcome == isolation.Unknown:
					unknown.Add(1)
				}
				<-time.After(pace / 2)
			}
		})
	}
	tick := time.NewTicker(max(*leaksFor/120, 500*time.Millisecond))
	defer tick.Stop()
	early := *profiles != ""
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
			continue
		case <-tick.C:
		}
		x := time.Since(began).Seconds()
		if early && x > leaksFor.Seconds()/5 {
			early = false
			keepProfiles(t, running, "early", 1)
		}
		for name, p := range running {
			m.sample(name, p, x)
		}
	}
	wg.Wait()
	if *profiles != "" {
		keepProfiles(t, running, "late", 2)
		keepMeasured(t, m.all)
	}
	m.check(t, leaksFor.Seconds()/2, float64(ok.Load()+unknown.Load())/leaksFor.Seconds())
	if want := 4 * len(running); len(m.all) != want {
		t.Errorf("%d resources were measured, want %d", len(m.all), want)
	}
	settle(a)
	a.checkMoves(ok.Load(), unknown.Load())
	a.verifyDatabase()
	t.Logf("MEASURED leaks: %v, %d ok, %d unknown", leaksFor, ok.Load(), unknown.Load())
}

// heapOf is the suffix of the names of live heap measurements.
const heapOf = ": MiB of live heap"

// keepProfiles makes every process write its nth heap profile, and renames each file to "<process
// name>-<when>.pprof".
func keepProfiles(t *testing.T, of map[string]*process, when string, n int) {
	t.Helper()
	for _, p := range of {
		p.signal(syscall.SIGUSR1)
	}
	for name, p := range of {
		file := profileFile(*profiles, p.cmd.Process.Pid, n)
		testkit.Eventually(t, "a profile", func() error {
			return os.Rename(file, filepath.Join(*profiles, name+"-"+when+".pprof"))
		})
	}
}

// keepMeasured writes all samples to leaks.tsv, with their times in seconds.
func keepMeasured(t *testing.T, all []*usage) {
	t.Helper()
	var text strings.Builder
	for _, u := range all {
		for i := range u.trend.x {
			fmt.Fprintf(&text, "%s\t%.1f\t%.3f\n", u.what, u.trend.x[i], u.trend.y[i])
		}
	}
	if err := os.WriteFile(filepath.Join(*profiles, "leaks.tsv"), []byte(text.String()), 0o600); err != nil {
		t.Fatal(err)
	}
}

// checkMoves checks that the total balance is unchanged, and that each acknowledged transfer
// created one version of each of its two accounts.
func (a *arena) checkMoves(ok, unknown int64) {
	t := a.t
	t.Helper()
	names := a.site.platform().Names()
	versions, sum := map[string]int64{}, int64(0)
	for _, c := range []string{left, right} {
		last := map[string]*rkcyv1.Change{}
		if err := audit.ReadAll(t.Context(), a.stream(), names.StorageTopic(c), partitions, func(r logrecord.Record) error {
			change := &rkcyv1.Change{}
			if err := proto.Unmarshal(r.Value, change); err != nil || change.GetOutcomes() != nil {
				return err
			}
			if was := last[change.GetKey()].GetAfter().GetVersion(); change.GetAfter().GetVersion() != was+1 {
				t.Errorf("%s/%s: version %d follows %d", c, change.GetKey(), change.GetAfter().GetVersion(), was)
			}
			last[change.GetKey()] = change
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		for key, change := range last {
			m := newInstance()
			if err := proto.Unmarshal(change.GetAfter().GetValue(), m); err != nil {
				t.Fatal(err)
			}
			_, n, err := entries(m)
			if err != nil {
				t.Fatalf("%s/%s: %v", c, key, err)
			}
			sum += n
			versions[c] += int64(change.GetAfter().GetVersion()) - 1
		}
	}
	if want := int64(2 * perConcern * purse); sum != want {
		t.Errorf("all accounts together have %d, want %d", sum, want)
	}
	for _, c := range []string{left, right} {
		if n := versions[c]; n < ok || n > ok+unknown {
			t.Errorf("%d moves were acknowledged, %d are of unknown outcome, and %s has %d", ok, unknown, c, n)
		}
	}
	if ok < int64(leaksFor.Seconds())*5 {
		t.Errorf("%d moves in %v", ok, leaksFor)
	}
}

func openFiles(t testing.TB, pid int) int {
	t.Helper()
	list, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))
	if err != nil {
		t.Fatal(err)
	}
	return len(list)
}

var (
	lastGoroutines = regexp.MustCompile(`goroutines=(\d+)`)
	lastLive       = regexp.MustCompile(`live_bytes=(\d+)`)
)

// said finds the last match of the regular expression in the process's log, and returns the number
// in its first capture group.
func said(p *process, what *regexp.Regexp) (n float64, told bool) {
	all := what.FindAllStringSubmatch(p.log(64<<10), -1)
	if len(all) == 0 {
		return 0, false
	}
	n, err := strconv.ParseFloat(all[len(all)-1][1], 64)
	return n, err == nil
}
