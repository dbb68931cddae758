package oncall

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// rules is a file of alert rules.
type rules struct {
	file string
	// metrics lists the metrics that the rules use.
	metrics []string
}

// shippedRules returns the rules that users deploy. The test must run in a directory directly below test.
func shippedRules(t testing.TB) rules {
	t.Helper()
	file, err := filepath.Abs("../../docker/compose/kafka_pg/observe/alerts.yaml")
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return rules{file, regexp.MustCompile(`\b(?:rkcy|rpc)_\w+`).FindAllString(string(text), -1)}
}

// scrape returns the current samples of all targets, labeled with their instance. A target that does not respond in
// time has none, as in Prometheus.
func (r rules) scrape(ctx context.Context, targets []func() string) map[string]string {
	ctx, cancel := context.WithTimeout(ctx, interval)
	defer cancel()
	found := make([]map[string]string, len(targets))
	var scraping sync.WaitGroup
	for i, target := range targets {
		if addr := target(); addr != "" {
			scraping.Go(func() { found[i] = r.scrapeOne(ctx, addr, fmt.Sprint("process-", i)) })
		}
	}
	scraping.Wait()
	all := map[string]string{}
	for _, samples := range found {
		maps.Copy(all, samples)
	}
	return all
}

// sampleLine captures the name, the labels and the value of a sample in the text format.
var sampleLine = regexp.MustCompile(`^(\w+)(?:\{(.*)\})? (\S+)$`)

func (r rules) scrapeOne(ctx context.Context, addr, instance string) map[string]string {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+addr+"/metrics", nil)
	if err != nil {
		return nil
	}
	request.Close = true // the leak tests count open files
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil
	}
	defer func() { _ = response.Body.Close() }()
	samples, lines := map[string]string{}, bufio.NewScanner(response.Body)
	for lines.Scan() {
		if name, _, _ := strings.Cut(strings.Replace(lines.Text(), "{", " ", 1), " "); !slices.Contains(r.metrics, name) {
			continue
		}
		if m := sampleLine.FindStringSubmatch(lines.Text()); m != nil {
			samples[fmt.Sprintf("%s{instance=%q,%s}", m[1], instance, m[2])] = m[3]
		}
	}
	if lines.Err() != nil {
		return nil
	}
	return samples
}

// alertSample captures the name, the state and any reason of an alert in the output of promtool.
var alertSample = regexp.MustCompile(`alertname="(\w+)", alertstate="(\w+)"(?:, reason="(\w+)")?`)

// evaluate returns the alerts that page, and that were firing or pending at some time within a span. An alert for a
// problem is named by its reason.
func (r rules) evaluate(rounds []round, within span) (firing, pending []string, err error) {
	// promtool has no command that queries a list of samples. A unit test that expects no result prints the actual one.
	type object = map[string]any
	window := time.Duration(within.end-within.begin)*interval - time.Second
	test, err := json.Marshal(object{
		"rule_files": []string{r.file}, "evaluation_interval": interval.String(),
		"tests": []object{{
			"interval": interval.String(), "input_series": series(rounds[:within.end]),
			"promql_expr_test": []object{{
				"expr":      fmt.Sprintf(`count by (alertname, alertstate, reason) (max_over_time(ALERTS{severity="page"}[%v]))`, window),
				"eval_time": (time.Duration(within.end-1) * interval).String(),
			}},
		}},
	})
	if err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "promtool", "test", "rules", "/dev/stdin")
	cmd.Stdin = strings.NewReader(string(test))
	out, err := cmd.CombinedOutput()
	alerts := alertSample.FindAllStringSubmatch(string(out), -1)
	if err != nil && len(alerts) == 0 {
		return nil, nil, fmt.Errorf("promtool: %w: %s", err, out)
	}
	for _, a := range alerts {
		if a[2] == "firing" {
			firing = append(firing, cmp.Or(a[3], a[1]))
		} else {
			pending = append(pending, cmp.Or(a[3], a[1]))
		}
	}
	return firing, pending, nil
}

// series returns the samples of the rounds as the input series of promtool.
func series(rounds []round) (out []map[string]string) {
	names := map[string]string{}
	for _, r := range rounds {
		maps.Copy(names, r.samples)
	}
	for name := range names {
		values, present := make([]string, len(rounds)), false
		for i, r := range rounds {
			value, ok := r.samples[name]
			switch {
			case ok:
				values[i] = value
			case present:
				values[i] = "stale"
			default:
				values[i] = "_"
			}
			present = ok
		}
		out = append(out, map[string]string{"series": name, "values": strings.Join(values, " ")})
	}
	return out
}
