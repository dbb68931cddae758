package portal_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/ops/portal"
)

func TestSamplerKeepsTenMinutesWithGapsForFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s portal.Sampler
		began := time.Now()
		go s.SampleLags(t.Context(), func(context.Context) (map[string]time.Duration, error) {
			if time.Since(began) == time.Hour {
				return nil, errors.New("the brokers are down")
			}
			return map[string]time.Duration{"main": time.Since(began)}, nil
		})
		time.Sleep(time.Hour + time.Second)
		lags := s.Samples().GetLags()
		oldest, newest := lags[0], lags[len(lags)-1]
		if len(lags) != 41 || oldest.GetAgeMs() != 601_000 || oldest.GetLagMs()["main"] != 50*60_000 {
			t.Errorf("there are %d samples, and the oldest is %v", len(lags), oldest)
		}
		if newest.GetAgeMs() != 1000 || len(newest.GetLagMs()) > 0 {
			t.Errorf("the failed measurement has left %v", newest)
		}
	})
}
