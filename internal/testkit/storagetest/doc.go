// Package storagetest provides the conformance suite for storage targets, and fixtures for storage
// tests: a Concern with a column of every type.
//
//	func TestConformance(t *testing.T) {
//		storagetest.Run(t, func(t *testing.T, mappings []rkcyimpl.Mapping) storagetest.Target { … })
//	}
package storagetest
