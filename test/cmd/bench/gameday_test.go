package main

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
)

func TestGameDayAuditFindsLostAndDoubledTrades(t *testing.T) {
	rnd := rand.New(rand.NewPCG(1, 0))
	first, second := tradeRequest(0, 1, rnd), tradeRequest(0, 2, rnd)
	after := func(trades ...*rpgv1.TradeRequest) books {
		b := books{}
		for _, in := range trades {
			b.add(in)
		}
		return b
	}
	expected := after(first, second)
	if err := expected.compare(after(second, first)); err != nil {
		t.Error(err)
	}
	torn := maps.Clone(expected)
	torn[characterID(2)] = holdings{}
	for name, stored := range map[string]books{
		"lost":                     after(first),
		"doubled":                  after(first, second, second),
		"one lost and one doubled": after(first, first),
		"torn":                     torn,
	} {
		if expected.compare(stored) == nil {
			t.Errorf("%s: the audit has passed", name)
		}
	}
}

func TestGameDayChargesAStallToTheSecondInWhichRequestsWereDue(t *testing.T) {
	const tenth = 100 * time.Millisecond
	requests := []outcome{
		{due: 0, ended: tenth},
		{due: 10 * tenth, ended: 40 * tenth, failed: true},
		{due: 20 * tenth, ended: 21 * tenth},
	}
	// The first trade is missing until the third second, when the last is stored before its acknowledgement.
	stored := []progress{{6 * tenth, 0}, {16 * tenth, 0}, {20 * tenth, 2}}
	got := summarizeSeconds(requests, stored)
	if want := []second{{P99: 100, Lag: 0.5}, {P99: 3000, Failed: 1, Lag: 1.5}, {P99: 100}}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	chart := string((&gameDayResult{Seconds: got, Events: []event{{"outage", 1, 2}}, Violation: "lost"}).chart())
	if strings.Contains(chart, "NaN") || !strings.Contains(chart, "outage") || !strings.Contains(chart, "FAILED") {
		t.Errorf("the chart is wrong:\n%s", chart)
	}
}

func TestGameDayAuditFailsIfRequestsFailThroughoutAnOutage(t *testing.T) {
	if checkServed(60_000, 600_000) == nil {
		t.Error("a minute of failures has passed")
	}
	if err := checkServed(100, 600_000); err != nil {
		t.Error(err)
	}
}
