// Package codegen generates code for Concerns. For each .proto file that marks a message as a
// Concern, it writes two files next to the output of protoc-gen-go:
//
//	<file>.rkcy.go   step constructors, handler interface, definition, mapping
//	<file>.rkcy.sql  the default PostgreSQL schema
//
// First, collect reads the options into a model and reports every error with its file and line.
// Then writeGo and writeSQL print the model. cmd/protoc-gen-rkcy wraps this package as a protoc
// plugin, and internal/tool/protogen runs the plugin without protoc.
package codegen
