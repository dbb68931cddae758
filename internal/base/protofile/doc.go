// Package protofile reads hand-written YAML or JSON files into protobuf messages. It is used for
// the platform file and for the instances of config Concerns.
//
//	file := protofile.Parse(data, "platform.yaml")
//	file.Message(&platform)
//	err := file.Faults.Err()
//
// It reports all errors at once, each with its line number and the allowed values. protojson stops
// at the first error and cannot report YAML line numbers, so values are passed to it one at a time.
//
// This package must not depend on specific message types.
package protofile
