package edgev1

import _ "embed" // for the documents

// OpenAPI describes the paths that every edge serves, and the headers and errors that the services'
// documents refer to. It is written by hand.
//
//go:embed edge_openapi.json
var OpenAPI []byte

// ReadOpenAPI describes the HTTP mapping of ReadService.
//
//go:embed read.openapi.json
var ReadOpenAPI []byte

// PushOpenAPI describes the HTTP mapping of PushService.
//
//go:embed push.openapi.json
var PushOpenAPI []byte
