package edge

import (
	"net/http"
)

// Handler returns a server's HTTP handler, for tests that need an http.Server with different
// timeouts.
func Handler(s *Server) http.Handler { return s.gateway }
