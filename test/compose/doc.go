// Package compose tests the deployment of projects. "make check-compose" runs it in a private container engine.
package compose
