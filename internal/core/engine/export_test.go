package engine

// WithoutTurns returns c with a bug: the transactions that have lost a conflict all restart at once.
func (c Config) WithoutTurns() Config {
	c.turnsOff = true
	return c
}
