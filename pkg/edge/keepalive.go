package edge

import (
	"time"
)

// KeepaliveConfig configures pings and lifetimes of HTTP and gRPC connections. For WebSockets, see
// WebSocketConfig.
type KeepaliveConfig struct {
	// HTTPIdle is the time after which an HTTP connection without requests is closed. Default 2
	// min.
	HTTPIdle time.Duration
	// PingInterval is the time after which the server pings a silent HTTP/2 or gRPC connection.
	// Default 1 min.
	PingInterval time.Duration
	// PingTimeout is the time to wait for the reply to a ping. Default 20 s.
	PingTimeout time.Duration
	// MinPing is the minimum interval between a gRPC client's pings. A client that pings more often
	// is disconnected with ENHANCE_YOUR_CALM. Default 10 s.
	MinPing time.Duration
	// MaxAge is the age at which a gRPC client is asked to reconnect, which spreads clients over
	// newly started edges. Default 0, meaning no limit.
	MaxAge time.Duration
	// MaxAgeGrace limits how long running calls may continue once a connection has reached MaxAge.
	// The default is Config.DefaultTimeout.
	MaxAgeGrace time.Duration
}
