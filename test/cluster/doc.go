// Package cluster tests how nodes start, find each other, share partitions and take them over, and how repartitioning,
// retention, caches and several storage targets behave under load.
package cluster
