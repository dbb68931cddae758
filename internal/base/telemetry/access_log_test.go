package telemetry_test

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/base/telemetry"
)

func TestParseAccessLogMode(t *testing.T) {
	for text, want := range map[string]telemetry.AccessLogMode{
		"": {Default: true, Failed: true, Every: 1}, "off": {}, "failed": {Failed: true},
		"all": {Failed: true, Every: 1}, "1/100": {Failed: true, Every: 100},
	} {
		if got, err := telemetry.ParseAccessLogMode(text); err != nil || got != want {
			t.Errorf("%q: %+v %v", text, got, err)
		}
	}
	for _, bad := range []string{"on", "1/0", "1/", "2/3", "1/x", "1/-1", "1/99999999999"} {
		if got, err := telemetry.ParseAccessLogMode(bad); err == nil {
			t.Errorf("%q: %+v", bad, got)
		}
	}
}
