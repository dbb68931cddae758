package edge

import (
	"net/http"
	"reflect"
	"testing"

	"go.opentelemetry.io/otel/metric/noop"
	tracenoop "go.opentelemetry.io/otel/trace/noop"

	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
)

// A field that is forgotten in the conversion would be ignored silently.
func TestEveryFieldOfConfigReachesTheServer(t *testing.T) {
	for field := range reflect.TypeFor[Config]().Fields() {
		var cfg Config
		setNonZero(reflect.ValueOf(&cfg).Elem().FieldByIndex(field.Index))
		if reflect.ValueOf(cfg.server()).IsZero() {
			t.Errorf("Config.%s has no effect", field.Name)
		}
	}
}

func setNonZero(v reflect.Value) {
	switch kind := v.Kind(); {
	case kind == reflect.Struct:
		setNonZero(v.Field(0))
	case kind == reflect.String:
		v.SetString("x")
	case kind == reflect.Bool:
		v.SetBool(true)
	case v.CanInt():
		v.SetInt(1)
	case kind == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
	case kind == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
	case kind == reflect.Func:
		v.Set(reflect.MakeFunc(v.Type(), nil))
	case kind == reflect.Interface:
		for _, candidate := range []any{&auth.Authenticator{}, tracenoop.NewTracerProvider(), noop.NewMeterProvider(), http.NewServeMux()} {
			if reflect.TypeOf(candidate).Implements(v.Type()) {
				v.Set(reflect.ValueOf(candidate))
			}
		}
	}
}
