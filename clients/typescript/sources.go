// Package typescript holds the source of the TypeScript client, which "rkcy gen" copies into projects. It is not part of
// the Go API.
package typescript

import "embed"

// Sources contains the hand-written files of the directory src.
//
//go:embed src/[a-z]*.ts
var Sources embed.FS
