package frame

import (
	"github.com/rocketcycle/rocketcycle/internal/base/codec"
)

// The numbers of the fields in envelope.proto. A test compares the encodings with those of the generated messages.
const (
	frameRequests, frameCancels, frameResponses = 1, 2, 3

	envelopeMethod, envelopeID, envelopeKey, envelopeHeaders = 1, 2, 3, 4
	envelopeTimeout, envelopeBody, envelopeAccepted          = 5, 6, 7

	responseID, responseError, responseBody = 1, 2, 3
	responsePending, responseHeaders        = 4, 5

	entryName, entryValue          = 1, 2
	durationSeconds, durationNanos = 1, 2
)

// entry decodes an entry of a map of strings.
func entry(data []byte) (name, value []byte, err error) {
	f := codec.Reader{Rest: data}
	for f.Next() {
		switch f.Field {
		case entryName:
			name = f.Data
		case entryValue:
			value = f.Data
		}
	}
	return name, value, f.Err
}

// putHeader writes a header as a map of strings. It needs room for headerFields and headerBytes.
func putHeader(c codec.Cursor, field byte, header []Field) codec.Cursor {
	for _, f := range header {
		start := c.Begin(field)
		c = start.Text(entryName, f.Name).Text(entryValue, f.Value).End(start)
	}
	return c
}

func headerFields(header []Field) int { return 3 * len(header) }

func headerBytes(header []Field) (n int) {
	for _, f := range header {
		n += len(f.Name) + len(f.Value)
	}
	return n
}
