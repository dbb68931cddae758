package edge

import (
	"crypto/tls"
	"net/http"
	"reflect"
	"testing"
	"time"

	"go.opentelemetry.io/otel/metric/noop"
	tracenoop "go.opentelemetry.io/otel/trace/noop"
	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

func TestConfigSetsEveryGatewayField(t *testing.T) {
	cfg := Config{
		Callers: []*platformv1.CallerLimit{}, DrainDelay: time.Second, AllowedOrigins: []string{}, Hosts: []string{},
		RESTDisabled: true, AccessLog: "all",
		Wrap: func(h http.Handler) http.Handler { return h }, Authenticator: &auth.Authenticator{},
		Interceptors: []grpc.UnaryServerInterceptor{}, StreamInterceptors: []grpc.StreamServerInterceptor{}, TrustedProxies: []string{},
		TracerProvider: tracenoop.NewTracerProvider(), MeterProvider: noop.NewMeterProvider(),
	}.WithDefaults()
	for field, value := range reflect.ValueOf(gatewayConfig(&Server{}, cfg, &tls.Config{}, &access.Rules{}, noRunner{})).Fields() {
		if value.IsZero() {
			t.Errorf("dispatch.Config.%s is not set", field.Name)
		}
	}
}
