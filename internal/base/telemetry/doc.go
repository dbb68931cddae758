// Package telemetry lists every metric of the platform and creates instruments from that list, so
// that the documentation matches what is measured. It also parses the mode of the access log.
// It depends only on the OpenTelemetry API; package otelexport sets up the SDK.
package telemetry
