package codec

// Regular reports whether the bytes are valid, and are what the runtime would write for their value, apart from the order
// of map entries. They then have no unknown fields, and the occurrences of each field are adjacent.
func (r Report) Regular() bool { return r.flags&irregular == 0 }
