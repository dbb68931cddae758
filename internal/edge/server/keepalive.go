package server

import (
	"errors"
	"time"
)

// KeepaliveConfig is documented in package edge.
type KeepaliveConfig struct {
	HTTPIdle, PingInterval, PingTimeout, MinPing, MaxAge, MaxAgeGrace time.Duration
}

func (c KeepaliveConfig) withDefaults(timeout time.Duration) KeepaliveConfig {
	for _, d := range []struct {
		value *time.Duration
		def   time.Duration
	}{
		{&c.HTTPIdle, 2 * time.Minute}, {&c.PingInterval, time.Minute}, {&c.PingTimeout, 20 * time.Second},
		{&c.MinPing, 10 * time.Second}, {&c.MaxAgeGrace, timeout},
	} {
		if *d.value == 0 {
			*d.value = d.def
		}
	}
	return c
}

// validate returns an error that lists every invalid field.
func (c KeepaliveConfig) validate() error {
	var errs []error
	for _, d := range []struct {
		name  string
		value time.Duration
	}{
		{"HTTPIdle", c.HTTPIdle}, {"PingInterval", c.PingInterval}, {"PingTimeout", c.PingTimeout},
		{"MinPing", c.MinPing}, {"MaxAge", c.MaxAge}, {"MaxAgeGrace", c.MaxAgeGrace},
	} {
		if d.value < 0 {
			errs = append(errs, errors.New("Keepalive."+d.name+" is negative; it must be 0 or greater"))
		}
	}
	return errors.Join(errs...)
}
