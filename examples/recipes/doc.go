// Package recipes has the code that the guides quote and that no other example has. It is there to be read and adapted,
// and not to be imported. The package test/guide tests it.
package recipes
