package livelist

// tail holds the last change of each instance that the database may lack.
type tail struct {
	changes map[string]change // by key
	// floor is the latest cut of which a change has been dropped or was never read.
	floor cut
	// bytes estimates the memory of the changes, and limit is its maximum.
	bytes, limit int
}

// change is a row with the cut that it has arrived in.
type change struct {
	*row
	cut cut
}

// bytes estimates the memory of a change, whose message is larger than its encoding.
func (c change) bytes() int { return 256 + len(c.key) + 3*c.size }

func (t *tail) has(key string) bool {
	_, ok := t.changes[key]
	return ok
}

// add records a change. If the tail then exceeds its limit, it drops all changes.
func (t *tail) add(c change) {
	if old, ok := t.changes[c.key]; ok {
		t.bytes -= old.bytes()
	}
	t.changes[c.key] = c
	t.bytes += c.bytes()
	if t.bytes > t.limit {
		t.trim(c.cut)
	}
}

// trim drops the changes up to the given cut.
func (t *tail) trim(upTo cut) {
	kept := map[string]change{} // a map does not shrink, and each load iterates over this one
	for key, c := range t.changes {
		if c.cut > upTo {
			kept[key] = c
		} else {
			t.floor, t.bytes = max(t.floor, c.cut), t.bytes-c.bytes()
		}
	}
	t.changes = kept
}
