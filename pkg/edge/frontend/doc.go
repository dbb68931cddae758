// Package frontend serves a built web application, such as the output of Vite, from files that are embedded in the
// program. Give its handler to platform.Application.Frontend or edge.Config.Frontend.
//
// The handler sets no Content-Security-Policy. To add that or other headers, wrap it.
package frontend
