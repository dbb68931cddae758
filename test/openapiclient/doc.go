// Package openapiclient tests the OpenAPI document that edges serve. The document and its examples
// must be valid, and a Python client generated from it must be able to play the game against a
// running platform.
package openapiclient
