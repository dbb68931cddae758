// Package openapiclient tests clients from stock Python generators. The OpenAPI document that edges serve
// and its examples must be valid. A client generated from it, and a Connect client generated from the
// exported .proto files, must be able to play the game against a running platform. The guide's recipe
// for retries with grpcio must handle the failures that our own clients do. The wallet service
// tests the options with which an application chooses its JSON, statuses and headers.
package openapiclient
