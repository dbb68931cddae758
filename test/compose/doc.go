// Package compose tests the deployment of a new project. "make check-compose" runs it in a private container engine.
package compose
