package pgtype

// WithoutPlans returns a codec that uses protojson for all JSON.
func (c *Codec) WithoutPlans() *Codec {
	bare := *c
	bare.planned = make([]plannedField, len(c.fields))
	return &bare
}

// Planned returns the names of the fields that are encoded without protojson.
func (c *Codec) Planned() (names []string) {
	for _, f := range c.planned {
		if f.fd != nil {
			names = append(names, string(f.fd.Name()))
		}
	}
	return names
}
