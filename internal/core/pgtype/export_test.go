package pgtype

// WithoutPlans makes the codec use protojson for all JSON.
func (c *Codec) WithoutPlans() *Codec {
	for _, f := range c.fields {
		f.json = nil
	}
	return c
}

// Planned returns the names of the fields that are encoded without protojson.
func (c *Codec) Planned() (names []string) {
	for _, f := range c.fields {
		if f.json != nil {
			names = append(names, string(f.fd.Name()))
		}
	}
	return names
}

// ParseStoredFilter is the parser for the filters of indexes.
var ParseStoredFilter = parseStoredFilter
