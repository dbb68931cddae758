package telemetry

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/metric/noop"
)

// Scope is the instrumentation scope of the platform's meters and tracers.
const Scope = "github.com/rocketcycle/rocketcycle"

// Instruments creates the instruments that Catalogue lists. It is not safe for concurrent use.
type Instruments struct {
	meter    metric.Meter
	byName   map[string]Metric
	observed []func(context.Context, metric.Observer)
	used     []metric.Observable
	errs     []error
}

// New returns Instruments for a provider. If provider is nil, the instruments do nothing.
func New(provider metric.MeterProvider) *Instruments {
	if provider == nil {
		provider = noop.NewMeterProvider()
	}
	i := &Instruments{meter: provider.Meter(Scope), byName: map[string]Metric{}}
	for _, m := range Catalogue() {
		i.byName[m.Name] = m
	}
	return i
}

func (i *Instruments) find(name string, kind Kind) Metric {
	m, ok := i.byName[name]
	if !ok || m.Kind != kind {
		i.errs = append(i.errs, fmt.Errorf("telemetry: the catalogue has no %s %s", kind, name))
	}
	return m
}

// Buckets returns the bucket boundaries of duration histograms, in seconds.
func Buckets() []float64 {
	return []float64{.0001, .00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60}
}

// Histogram returns a histogram of durations.
func (i *Instruments) Histogram(name string) metric.Float64Histogram {
	m := i.find(name, KindHistogram)
	h, err := i.meter.Float64Histogram(name, metric.WithUnit(m.Unit), metric.WithDescription(m.Help),
		metric.WithExplicitBucketBoundaries(Buckets()...))
	i.errs = append(i.errs, err)
	return h
}

// Sample records one value of a counter or gauge, with its labels.
type Sample func(value float64, labels ...attribute.KeyValue)

// Observe creates a counter or gauge. Each collection calls read to get its values.
func (i *Instruments) Observe(name string, read func(Sample)) {
	var at metric.Float64Observable
	switch m := i.byName[name]; m.Kind {
	case KindCounter:
		c, err := i.meter.Float64ObservableCounter(name, metric.WithUnit(m.Unit), metric.WithDescription(m.Help))
		i.errs, at = append(i.errs, err), c
	case KindGauge:
		g, err := i.meter.Float64ObservableGauge(name, metric.WithUnit(m.Unit), metric.WithDescription(m.Help))
		i.errs, at = append(i.errs, err), g
	case KindHistogram:
		fallthrough
	default:
		i.find(name, KindGauge)
		return
	}
	i.used = append(i.used, at)
	i.observed = append(i.observed, func(_ context.Context, o metric.Observer) {
		read(func(value float64, labels ...attribute.KeyValue) {
			o.ObserveFloat64(at, value, metric.WithAttributes(labels...))
		})
	})
}

// Start registers the observed metrics with the provider, until stop is called. If the callback is
// not nil, it runs at the start of each collection. Collections run one at a time, so the callback
// can take a snapshot for the functions passed to Observe to read.
func (i *Instruments) Start(before func()) (stop func() error, err error) {
	if err := i.Err(); err != nil {
		return nil, err
	}
	var collecting sync.Mutex
	r, err := i.meter.RegisterCallback(func(ctx context.Context, o metric.Observer) error {
		collecting.Lock()
		defer collecting.Unlock()
		if before != nil {
			before()
		}
		for _, f := range i.observed {
			f(ctx, o)
		}
		return nil
	}, i.used...)
	if err != nil {
		return nil, fmt.Errorf("telemetry: %w", err)
	}
	return r.Unregister, nil
}

// Err returns the errors from creating the instruments so far.
func (i *Instruments) Err() error { return errors.Join(i.errs...) }
