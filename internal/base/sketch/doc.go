// Package sketch summarizes many keys in little memory: Bloom filters prove that a key is absent, and HotKeys finds the
// most frequent ones. Their results depend only on what was added, so that the simulation is deterministic. They are not
// safe for concurrent use.
package sketch
