// Package weborigin validates web origins (RFC 6454, section 6.2) and recognizes host names that
// refer to the local machine. It imports no other package of the project.
package weborigin

import (
	"net"
	"net/url"
	"slices"
	"strings"
)

// Valid reports whether text is scheme://host[:port] and nothing more.
func Valid(text string) bool {
	u, err := url.Parse(text)
	return err == nil && u.Scheme != "" && u.Host != "" && u.Scheme+"://"+u.Host == text
}

// Local reports whether host, a Host header of the form name[:port], is a loopback name or address,
// or is one of the additional names given. An unauthenticated server on loopback must reject all
// other hosts to prevent DNS rebinding, in which an attacker points a domain at 127.0.0.1 so that
// the browser treats the attacker's page and the server as the same origin.
func Local(host string, others ...string) bool {
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	host = strings.ToLower(strings.Trim(host, "[]"))
	if ip := net.ParseIP(host); ip != nil && ip.IsLoopback() || host == "localhost" || strings.HasSuffix(host, ".localhost") {
		return true
	}
	return slices.ContainsFunc(others, func(o string) bool { return strings.EqualFold(o, host) })
}
