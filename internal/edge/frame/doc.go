// Package frame reads and writes the frames of rkcy.edge.v1, as protobuf or as JSON. It also has the codecs with which
// edges and their clients send frames and other messages over gRPC.
//
// The JSON encoding is protobuf JSON, except that a body is an inline JSON message instead of
// base64. The body is kept verbatim until its type is known, so numbers in it lose no precision.
//
// JSON requests are decoded strictly: unknown fields, duplicate fields and trailing data are errors.
//
// The edge and the Go client use Request and Response instead of the generated messages, whose maps and nested
// messages would cost a dozen allocations per call. In protobuf, the concatenation of two frames is a frame, so both
// append each call to the frame that they will send next.
//
// The package knows nothing about individual methods, and must not depend on the server.
package frame
