package dispatch

import (
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
)

const (
	// MaxTimeout is the maximum timeout that a client may request.
	MaxTimeout = frame.MaxTimeout
	// Grace is the extra time that a handler gets to return after its context ends.
	Grace = time.Second
	// WriteGrace is the extra time that a client gets to read the response after the request's timeout.
	WriteGrace = 10 * time.Second
)

// Calls takes the calls of all protocols to their methods. It has two entries, Call and Stream, which only put the
// stages in order. The state belongs to its parts, none of which refers back to it.
// See docs/design/edge.md#the-path-of-a-call.
type Calls struct {
	// The protocols use these parts too, for what happens before and after a call.
	Config      Config
	Methods     MethodTable
	ErrorMapper rpcstatus.Mapper
	Peers       *Peers
	Identity    *Identity
	Admission   *Limits
	Memory      *Memory
	Invoker     *Invoker
	Observer    Observer
	Access      *AccessLog
	Warnings    *Warnings

	subscriptions *subscriptions
	visibility    *visibility
	development   *development
	failures      *failures
	hooks         *hooks
}

// New returns the path of calls for a configuration. It has no methods until Register adds them.
func New(cfg Config) (_ *Calls, err error) {
	notes := &staffnote.Log{Logger: cfg.Logger, Development: cfg.Development() != nil}
	c := &Calls{
		Config: cfg, Methods: MethodTable{}, ErrorMapper: rpcstatus.Mapper{Logger: cfg.Logger, Rules: cfg.Rules, Notes: notes},
		Admission: newLimits(cfg, notes), Warnings: &Warnings{logger: cfg.Logger},
		visibility: &visibility{rules: cfg.Rules, members: cfg.Members},
	}
	table := c.Admission.Table
	c.Memory = &Memory{
		Table: table, MaxRequest: cfg.MaxRequestBytes, MaxResponse: responseRatio * cfg.memoryUnit(),
		logger: cfg.Logger,
	}
	c.Identity = &Identity{
		Authenticator: cfg.Authenticator, errorMapper: c.ErrorMapper, recheck: cfg.WebSocket.PingInterval,
		own: cfg.Tokens, clock: cfg.Clock,
	}
	c.Identity.AdmitsAnonymous = cfg.Rules.AdmitAnonymous()
	c.subscriptions = newSubscriptions(table, cfg.SlowReader, c.ErrorMapper)
	c.development = &development{on: cfg.Development() != nil, rules: cfg.Rules, warnings: c.Warnings}
	if c.development.on {
		c.visibility.warnings = c.Warnings
	}
	c.failures = &failures{mapper: c.ErrorMapper, admission: table}
	c.hooks = &hooks{check: cfg.CheckCall, observe: cfg.ObserveCall, failures: c.failures}
	c.Invoker = &Invoker{
		server: cfg.Server, runner: cfg.Runner, interceptors: cfg.Interceptors, maxResponse: c.Memory.MaxResponse, logger: cfg.Logger,
		admission: table, visibility: c.visibility, development: c.development, failures: c.failures, warnings: c.Warnings,
	}
	c.Peers, err = newPeers(cfg)
	if err != nil {
		return nil, err
	}
	c.Access, err = newAccessLog(cfg.AccessLog, cfg.Logger)
	if err != nil {
		return nil, err
	}
	c.Observer, err = newObserver(cfg)
	if err != nil {
		return nil, err
	}
	return c, nil
}

// SetAuditor sets the audit log for reveals. It must be called before the first call.
func (c *Calls) SetAuditor(audit Auditor) { c.visibility.audit = audit }

// EndSubscriptions tells all subscribers, including later ones, to reconnect to another edge.
func (c *Calls) EndSubscriptions() { c.subscriptions.end() }

// Status returns the current load.
func (c *Calls) Status() Status {
	u := c.Admission.Usage()
	out := Status{
		InFlight: inFlight(u), WebSockets: u.Reserved[admission.Sockets], Subscriptions: u.Reserved[admission.Subscriptions],
		ReservedBytes: u.Reserved[admission.Bytes], Shed: u.Shed, Limited: u.Limited,
	}
	c.failures.report(&out)
	return out
}
