// Package wire is the support library of the generated codec, which protoc-gen-rkcy writes to FILE.wire.pb.go.
// Applications do not call it, and its API changes together with the generator.
//
// The generated methods handle the usual form of a message in one pass. The encoder validates while it writes, so
// nothing is sized first or scanned afterwards. The decoder expects the fields in order, and can allocate from a [Heap].
// They give up at anything unusual, and the caller turns to the protobuf runtime, which also words all errors.
//
// A message is plain if the platform can store it and send it to any client without a closer look. At no depth does a
// plain message have any of these:
//
//   - an unknown field, a nil element, an Any, or a message without generated methods
//   - a string with invalid UTF-8 or with NUL
//   - a value that JSON cannot represent, such as a Timestamp after the year 9999, or a JS_NUMBER beyond 2^53
//   - -0 in a float field without presence
//   - more than 100 levels of recursion
//
// Well-known types are handled by the functions of this package, which cannot see their unknown fields. Encoding and
// copying drop those.
//
// The platform's own messages import this package, so it must not import any other part of the project.
package wire
