// Package frame reads and writes the envelopes, batches and frames of
// rkcy.edge.v1, as protobuf or as JSON.
//
//	request, err := frame.JSON.Batch([]byte(`{"mode": "ORDERED", "items": [
//		{"method": "rpg.v1.RpgService/ReadPlayer", "body": {"id": "p1"}}]}`))
//
// The JSON encoding is protobuf JSON, except that a body is an inline JSON message instead of
// base64. The body is kept verbatim until its type is known, so numbers in it lose no precision.
//
// Requests are decoded strictly: unknown fields, duplicate fields and trailing data are errors.
//
// The package imports only the protocol messages and knows nothing about individual methods.
package frame
