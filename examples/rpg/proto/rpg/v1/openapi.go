package rpgv1

import _ "embed" // for go:embed

// OpenAPI describes the HTTP mapping of RpgService.
//
//go:embed edge.openapi.json
var OpenAPI []byte
