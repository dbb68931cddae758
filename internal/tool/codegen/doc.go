// Package codegen generates code for Concerns and services. For each .proto file that marks a message as a
// Concern, or an rpc as a function, a CRUD method or a forwarded command, it writes these files next to the
// output of protoc-gen-go:
//
//	<file>.rkcy.go   step constructors, handler interfaces, definitions, mappings, edge methods
//	<file>.rkcy.sql  the default PostgreSQL schema, if the file has Concerns
//
// First, collect reads the options into a model and reports every error with its file and line.
// Then writeGo and writeSQL print the model. cmd/protoc-gen-rkcy wraps this package as a protoc
// plugin, and internal/tool/protogen runs the plugin without protoc. Package wiregen adds <file>.wire.pb.go.
//
// For clients in other languages, TypeScript generates our client with its types, and Protos a self-contained set of
// .proto files for stock generators. Only TypeScript needs Node.js. The package must not depend on the layout of a project.
package codegen
