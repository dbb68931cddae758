// Package devbroker starts the embedded broker, for development and for the tests of applications. It is franz-go's
// kfake with a data directory. By default, it listens only on the loopback interface.
package devbroker
