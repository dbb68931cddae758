package shopv1

import _ "embed" // for go:embed

// OpenAPI describes the HTTP mapping of ShopService.
//
//go:embed service.openapi.json
var OpenAPI []byte
