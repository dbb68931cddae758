package faults

import (
	"fmt"
	"strings"
)

// trend fits a line to measurements by least squares.
type trend struct{ x, y []float64 }

func (t *trend) add(x, y float64) { t.x, t.y = append(t.x, x), append(t.y, y) }

// line returns the slope of the line and the mean of the measurements.
func (t *trend) line() (slope, mean float64) {
	n := float64(len(t.x))
	if n == 0 {
		return 0, 0
	}
	var sx, sy float64
	for i := range t.x {
		sx += t.x[i]
		sy += t.y[i]
	}
	var up, down float64
	for i := range t.x {
		up += (t.x[i] - sx/n) * (t.y[i] - sy/n)
		down += (t.x[i] - sx/n) * (t.x[i] - sx/n)
	}
	if down > 0 {
		slope = up / down
	}
	return slope, sy / n
}

// growth returns how much the fitted line rises between the first measurement and the last.
func (t *trend) growth() float64 {
	if len(t.x) == 0 {
		return 0
	}
	slope, _ := t.line()
	return slope * (t.x[len(t.x)-1] - t.x[0])
}

// since returns the measurements from x onward.
func (t *trend) since(x float64) *trend {
	out := &trend{}
	for i := range t.x {
		if t.x[i] >= x {
			out.add(t.x[i], t.y[i])
		}
	}
	return out
}

// some formats a sample of up to n evenly spaced measurements as a space-separated list.
func (t *trend) some(n int) string {
	var out []string
	for i := range min(n, len(t.y)) {
		out = append(out, fmt.Sprintf("%.0f", t.y[i*len(t.y)/min(n, len(t.y))]))
	}
	return strings.Join(out, " ")
}
