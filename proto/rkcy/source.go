// Package rkcy embeds the platform's .proto files. The generated code is in its subdirectories.
package rkcy

import "embed"

// Sources contains the .proto files. Their import paths are their names with the prefix "rkcy/".
//
//go:embed v1/[a-z]*.proto */v1/[a-z]*.proto
var Sources embed.FS
