package changehandler

import "time"

// ForgetAfter returns the configuration for brokers that forget positions after that time.
func (c Config) ForgetAfter(d time.Duration) Config {
	c.forgotten = d
	return c
}
