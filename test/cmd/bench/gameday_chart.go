package main

import (
	"fmt"
	"math"
	"strings"
)

// panel is one of the three plots of a game day's chart.
type panel struct {
	title, color string
	top, height  float64
	value        func(second) float64
	// ticks are the values that have a grid line. The first and the last bound the axis.
	ticks []float64
	// scale is the identity, or a logarithm.
	scale func(float64) float64
}

func (p panel) y(value float64) float64 {
	low, high := p.ticks[0], p.ticks[len(p.ticks)-1]
	share := (p.scale(min(max(value, low), high)) - p.scale(low)) / (p.scale(high) - p.scale(low))
	return p.top + p.height*(1-share)
}

// chart draws the response times, the failures and the database's lag over a common time axis, with the events marked.
func (g *gameDayResult) chart() []byte {
	const width, height, margin, left, right, top, bottom = 860, 560, 22, 78, 832, 96, 500
	s := newSVG(width, height)
	s.text(margin, 36, 22, colorBright, bold, "Game day: "+withCommas(g.Options.Rate)+" contended trades per second")
	s.text(margin, 61, 16, choose(g.Violation == "", colorGreen, colorRed), "", g.verdict())
	x := func(seconds float64) float64 { return left + (right-left)*seconds/float64(len(g.Seconds)) }
	for _, e := range g.Events {
		s.rect(x(e.From), top, max(x(e.To)-x(e.From), 2), bottom-top, colorBright, ` opacity="0.1"`)
		s.text(x((e.From+e.To)/2), top-7, 14, colorBright, centered, e.Name)
	}
	worst, mostFailed := worstOf(g.Seconds), 0.0
	for _, one := range g.Seconds {
		mostFailed = max(mostFailed, float64(one.Failed))
	}
	linear := func(v float64) float64 { return v }
	for _, p := range []panel{
		{"response time, 99th percentile, in ms", colorGreen, 124, 150,
			func(s second) float64 { return s.P99 }, powersOfTen(worst.P99), math.Log10},
		{"failed requests per second", colorRed, 310, 50,
			func(s second) float64 { return float64(s.Failed) }, evenTicks(mostFailed), linear},
		{"lag of the database, in s", colorBlue, 396, 104,
			func(s second) float64 { return s.Lag }, evenTicks(worst.Lag), linear},
	} {
		s.text(left, p.top-9, 14, p.color, "", p.title)
		for _, tick := range p.ticks {
			s.rect(left, p.y(tick), right-left, 1, colorGrid, "")
			s.text(left-8, p.y(tick)+4, 13, colorDim, toLeft, withCommas(int(tick)))
		}
		var points []string
		for i, one := range g.Seconds {
			points = append(points, fmt.Sprintf("%.1f,%.1f", x(float64(i)+0.5), p.y(p.value(one))))
		}
		s.put(`<polyline points="%s" fill="none" stroke="%s" stroke-width="1.6" stroke-linejoin="round"/>`,
			strings.Join(points, " "), p.color)
	}
	for at := 0; at <= len(g.Seconds); at += choose(len(g.Seconds) > 180, 60, 15) {
		s.text(x(float64(at)), bottom+19, 13, colorDim, centered, fmt.Sprintf("%d:%02d", at/60, at%60))
	}
	s.text(margin, height-15, 13, colorDim, "", fmt.Sprintf(
		"Two processes, three Kafka brokers with the recommended settings, PostgreSQL and the callers share %d cores. Commit %s.",
		g.CPUs, g.Commit))
	return s.finish()
}

// powersOfTen returns the ticks of a logarithmic axis from 1 to at least highest.
func powersOfTen(highest float64) []float64 {
	ticks := []float64{1, 10}
	for ticks[len(ticks)-1] < highest {
		ticks = append(ticks, 10*ticks[len(ticks)-1])
	}
	return ticks
}

// evenTicks returns three round ticks of a linear axis from 0 to at least highest.
func evenTicks(highest float64) []float64 {
	half := max(highest/2, 5)
	unit := max(math.Pow(10, math.Floor(math.Log10(half)))/2, 1)
	step := unit * math.Ceil(half/unit)
	return []float64{0, step, 2 * step}
}
