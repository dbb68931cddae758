package pgtype

import "slices"

// WithoutPlans returns a codec that uses protojson for all JSON.
func (c *Codec) WithoutPlans() *Codec {
	bare := *c
	bare.fields = slices.Clone(c.fields)
	for i := range bare.fields {
		bare.fields[i].planned = plannedField{}
	}
	return &bare
}

// Planned returns the names of the fields that are encoded without protojson.
func (c *Codec) Planned() (names []string) {
	for _, f := range c.fields {
		if f.planned.fd != nil {
			names = append(names, string(f.fd.Name()))
		}
	}
	return names
}

// ParseStoredFilter is the parser for the filters of indexes.
var ParseStoredFilter = parseStoredFilter
