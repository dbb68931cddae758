package service

import (
	"context"
	"log/slog"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// Host is what an edge gives to Definition.Open.
type Host struct {
	// Runner runs transactions, in any context and any number. They fail with errcode.Unavailable until the edge is ready.
	Runner txn.Runner
	// Reads reads and lists instances by the same paths as the edge's clients, which may work while transactions do not.
	// In a context without a caller, it sees what staff see. It is nil in an edge that is not part of a platform.
	Reads Reads
	// Logger is the edge's logger.
	Logger *slog.Logger
	// Now returns the platform's time, which a test can replace.
	Now func() time.Time
	// DevelopmentDir is empty in production. In development mode, which authentication rules out, and in package
	// platformtest, it is a directory for files that production would be given, such as keys. All edges share it, and
	// git ignores it.
	DevelopmentDir string
}

// Reads has the methods of the edge's ReadService.
type Reads interface {
	Read(context.Context, *edgev1.ReadRequest) (*edgev1.ReadResponse, error)
	List(context.Context, *edgev1.ListRequest) (*edgev1.ListResponse, error)
}

// Opened is the part of a service that belongs to one edge. All fields are optional.
type Opened struct {
	// Routes are served in addition to Definition.Routes.
	Routes []Route
	// Tokens makes the edge accept the service's own tokens.
	Tokens *Tokens
	// Run does the service's background work. The edge calls it once, ends ctx when it has finished its last request, and
	// waits for it to return.
	Run func(ctx context.Context)
	// Ready is closed once the service can serve. Until then, a platform's edge does not report that it is ready.
	Ready <-chan struct{}
}

// Tokens describes tokens that the application issues itself. They identify end users, never staff. If the edge has no
// other authentication, the portal and the admin API therefore refuse everyone.
type Tokens struct {
	// Issuer qualifies the names of the users: with the issuer "game", the subject "1001" is the user "game|1001". It must
	// differ from the names of all other issuers, and must never change.
	Issuer string
	// Prefix is how each of these bearer tokens begins. The edge passes all such tokens to Verify, and no others. It may be
	// empty if only cookies carry the tokens.
	Prefix string
	// Cookies names the cookies whose values are such tokens. The first that an HTTP request has identifies its caller,
	// unless it has a bearer token or an API key. The edge ignores the cookies of a request from a page whose origin is
	// neither its own nor listed by name as allowed. An invalid cookie counts as none, so that its user can log in again.
	Cookies []string
	// Verify returns whom a token identifies, and when it expires by Host.Now. It returns errcode.Unauthenticated or
	// errcode.NotFound for a token that is not valid, and errcode.Unavailable if it cannot tell.
	//
	// It is called concurrently for each request, and every two seconds for each open stream or WebSocket, which ends
	// once its token is no longer valid. It must therefore be cheap, and must not wait after ctx is done. With this ctx,
	// Host.Runner reads a single instance directly from its owner, without a transaction.
	Verify func(ctx context.Context, token string) (subject string, expires time.Time, err error)
}
