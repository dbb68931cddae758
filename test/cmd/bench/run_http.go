package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/edge"
)

const (
	// ordinaryRate is the requests per second of the ordinary load. Half of them are trades, and half are reads.
	ordinaryRate = 300
	ordinaryLoad = "HTTP, 300 requests per second"
	// These suffixes name the cells that hold only the response times of one half of an ordinary load.
	readsOf  = ": reads"
	writesOf = ": writes"
)

// ordinary measures a load that most applications have: HTTP and JSON, at a rate that either system handles easily.
// There is nothing to batch, so what matters is the response time and the CPU time.
func (r *runner) ordinary(ctx context.Context) error {
	n := r.o.fewRows()
	return r.withService(ctx, wlHTTP, n, func(ours, theirs *deployment) error {
		for range r.o.Rounds {
			if err := ordinaryRounds(ctx, ordinaryLoad, n, ours, theirs); err != nil {
				return err
			}
		}
		return nil
	})
}

// ordinaryRounds measures one round on each system, and leaves ours stopped.
func ordinaryRounds(ctx context.Context, workload string, n int, ours, theirs *deployment) error {
	if err := ours.resize(1); err != nil {
		return err
	}
	if err := ours.preloaded(ctx, n); err != nil {
		return err
	}
	// At this rate, the queries of an idle node would be a visible part of the baseline's CPU time.
	if err := errors.Join(ours.ordinaryRound(ctx, workload, n), ours.checkNoFailover(), ours.resize(0)); err != nil {
		return err
	}
	return theirs.ordinaryRound(ctx, workload, n)
}

func (d *deployment) ordinaryRound(ctx context.Context, workload string, n int) error {
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: maxOutstanding}, Timeout: 30 * time.Second}
	defer client.CloseIdleConnections()
	op := func(ctx context.Context, i int, rnd *rand.Rand) error {
		a, b := pair(rnd, n)
		if i%2 == 0 {
			return d.readOverHTTP(ctx, client, a)
		}
		return d.tradeOverHTTP(ctx, client, a, b)
	}
	if _, err := openLoad(ctx, ordinaryRate, maxOutstanding, d.o.Seed+1, 2*d.o.Warm, op); err != nil {
		return err
	}
	if err := d.audit(ctx); err != nil {
		return err
	}
	both, err := d.measure(ctx, workload, func() (measured, error) {
		return openLoad(ctx, ordinaryRate, maxOutstanding, d.o.Seed, 2*d.o.brief(), op)
	})
	if err != nil {
		return err
	}
	for first, kind := range []string{readsOf, writesOf} { // op alternates between them
		var took []time.Duration
		for i := first; i < len(both.took); i += 2 {
			took = append(took, both.took[i])
		}
		m, err := summary(took, time.Duration(both.Seconds*float64(time.Second)))
		if err != nil {
			return err
		}
		d.result.Cells = append(d.result.Cells, cell{System: d.system, Workload: workload + kind, measured: m})
	}
	return nil
}

func (d *deployment) readOverHTTP(ctx context.Context, client *http.Client, character int) error {
	id := characterID(character)
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+d.servers[0].HTTP+readPath+id, nil)
	if err != nil {
		return err
	}
	var out characterJSON
	if err := exchangeJSON(client, request, &out); err != nil {
		return err
	}
	if out.ID != id || out.Currency.Gold == 0 {
		return fmt.Errorf("a read of character %s returned %+v", id, out)
	}
	return nil
}

func (d *deployment) tradeOverHTTP(ctx context.Context, client *http.Client, a, b int) error {
	in := sidesJSON[sideJSON]{sideJSON{characterID(a), currencyJSON{Gold: 3}}, sideJSON{characterID(b), currencyJSON{Faction: 2}}}
	body, err := json.Marshal(in)
	if err != nil {
		return err
	}
	key, err := d.conns[0].NewIdempotencyKey(ctx)
	if err != nil {
		return err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+d.servers[0].HTTP+tradePath, bytes.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set(edge.IdempotencyKey, key)
	if err := exchangeJSON(client, request, &sidesJSON[characterJSON]{}); err != nil {
		return err
	}
	d.acknowledged.Add(1)
	return nil
}

// exchangeJSON sends a request, and decodes its response into out.
func exchangeJSON(client *http.Client, request *http.Request, out any) error {
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	body, err := io.ReadAll(response.Body)
	if err = errors.Join(err, response.Body.Close()); err != nil {
		return err
	}
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s %s: %s: %s", request.Method, request.URL.Path, response.Status, body)
	}
	return json.Unmarshal(body, out)
}
