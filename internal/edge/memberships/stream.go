package memberships

import (
	"cmp"
	"context"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Stream guards the messages of a live query or a live list. See docs/design/members.md#streams.
//
//	                          its role is unconfirmed        its role has changed
//	the client shows data     it is stale, and gets none     the stream ends
//	the client shows nothing  it gets no data                the handler makes its message again
//
// The second row must hold for a hidden instance, because a missing one depends on no membership. Only the stream's handler may
// call the methods, except for Unconfirmed.
type Stream struct {
	cache   *Cache
	send    func(any) error
	cancel  context.CancelFunc
	caller  txn.Caller
	account budget.Account
	changed chan struct{}
	// unresolved is true if a membership that the next message needs has been unavailable.
	unresolved atomic.Bool

	// cache.mu guards the other fields. Only the handler changes followed and empty, so it reads them without the lock.

	// followed has the memberships on which the stream depends, by tenant.
	followed map[string]*dependency
	// empty is true while the client shows nothing.
	empty bool
	// err is the reason why the cache has ended the stream.
	err error
}

type dependency struct {
	*entry
	key string
	// used is true if the stream has asked for the membership since the last call of Begin.
	used bool
	// confirmed is true if the transaction that has read the stream's next message has also read the membership.
	confirmed bool
	// limited is true if the membership counts toward the user's limit.
	limited bool
}

// Serve calls handler, which must send through the Stream and return when its context is done. c may be nil.
func (c *Cache) Serve(ctx context.Context, send func(any) error, handler func(context.Context, *Stream) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s := &Stream{
		cache: c, send: send, cancel: cancel, caller: access.CallerFrom(ctx), account: budget.From(ctx),
		changed: make(chan struct{}, 1), followed: map[string]*dependency{},
	}
	if c == nil {
		return handler(ctx, s)
	}
	defer s.leaveIf(func(*dependency) bool { return true })
	err := handler(ctx, s)
	c.mu.Lock()
	defer c.mu.Unlock()
	return cmp.Or(s.err, err)
}

func (s *Stream) user() user { return user{s.caller.Name, s.caller.Tenant} }

// StartEmpty says that the client shows nothing until the first Send. It must precede all other calls. The channel gets a value
// when a role changes while the client shows nothing.
func (s *Stream) StartEmpty() <-chan struct{} {
	s.empty = true
	return s.changed
}

// Begin precedes each attempt to make a message with Resolve and Confirm.
func (s *Stream) Begin() {
	s.leaveIf(func(d *dependency) bool { return d.ended != nil })
	for _, d := range s.followed {
		d.used, d.confirmed = false, false
	}
}

// Sweep follows an attempt that has succeeded. It ends the dependence on the memberships for which that has not asked.
func (s *Stream) Sweep() {
	s.leaveIf(func(d *dependency) bool { return !d.used })
	s.unresolved.Store(false)
}

// Resolve is an access.Resolver. The stream then depends on the caller's membership in the instance's tenant. After
// ErrUnconfirmed from this or another method, the handler can make another attempt.
func (s *Stream) Resolve(ctx context.Context, rule *access.Rule, instance proto.Message) (_ txn.Caller, err error) {
	caller := s.caller
	if !caller.EndUser || rule.Members == nil || instance == nil {
		return caller, nil
	}
	tenant := rule.TenantOf(instance)
	if d := s.followed[tenant]; d != nil {
		caller.Tenant, caller.Role = tenant, d.role
	} else if caller, err = s.cache.resolve(ctx, rule, tenant, newResolution(), readTimeout); err != nil {
		s.unresolved.Store(true)
		return caller, err
	}
	// The instance may be hidden, and a refusal would tell it from a missing one. The number of streams is limited, so the
	// first membership of each need not be.
	return caller, s.follow(ctx, tenant, caller.Role, len(s.followed) > 0)
}

// ResolveList is like Cache.ResolveList. The stream then depends on that membership.
func (s *Stream) ResolveList(ctx context.Context, rule *access.Rule, filter string) (txn.Caller, error) {
	caller, err := s.cache.ResolveList(ctx, rule, filter)
	if err != nil || !caller.EndUser || rule.Members == nil {
		return caller, err
	}
	return caller, s.follow(ctx, caller.Tenant, caller.Role, true)
}

// Confirm makes the stream depend on the role that a transaction has read in a tenant. It fails if the role has changed since.
func (s *Stream) Confirm(ctx context.Context, tenant, role string) error {
	if s.cache == nil || !s.caller.EndUser {
		return nil
	}
	// A user who is no member has nothing to lose, and can name any number of tenants that do not exist. If it joins one, the
	// transaction runs again, because it has read the missing membership. A removal must end the stream all the same, even
	// if the transaction has seen it before the cache.
	if role == "" && s.followed[tenant] == nil {
		return nil
	}
	if err := s.follow(ctx, tenant, role, true); err != nil {
		return err
	}
	if d := s.followed[tenant]; d != nil {
		d.confirmed = true
	}
	return nil
}

// follow makes the stream depend on the caller's having a role in a tenant, or none.
func (s *Stream) follow(ctx context.Context, tenant, role string, limited bool) error {
	c, earlier := s.cache, s.followed[tenant]
	if earlier != nil && earlier.role == role {
		earlier.used = true
		return nil
	}
	key := c.members.Key(tenant, s.caller.Name)
	if key == "" {
		return nil
	}
	// A transaction can have seen a newer role than the cache. An old entry could expire before Run has read it again.
	c.mu.Lock()
	e := c.entries[key]
	usable := e != nil && e.role == role && e.asked.age() < lifetime-2*refreshInterval
	c.mu.Unlock()
	if !usable {
		clean, cancel := detached(ctx, readTimeout)
		defer cancel()
		c.share(clean, s.account, key)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	e = c.entries[key]
	// The read was slow, or the role has changed meanwhile. The message may also have been masked for the earlier role.
	if !e.isFresh() || e.role != role || earlier != nil {
		s.unresolved.Store(true)
		return ErrUnconfirmed
	}
	if limited {
		if err := c.checkRoom(s, key); err != nil {
			return err
		}
	}
	if e.streams == nil {
		e.streams = map[*Stream]struct{}{}
	}
	e.streams[s] = struct{}{}
	s.followed[tenant] = &dependency{entry: e, key: key, used: true, limited: limited}
	c.addFollower(s, s.followed[tenant])
	return nil
}

func (s *Stream) leaveIf(matches func(*dependency) bool) {
	if len(s.followed) == 0 {
		return
	}
	s.cache.mu.Lock()
	defer s.cache.mu.Unlock()
	for tenant, d := range s.followed {
		if matches(d) {
			delete(s.followed, tenant)
			delete(d.streams, s)
			s.cache.removeFollower(s, d)
			s.cache.dropIfUnused(d.key)
		}
	}
}

// Send sends a message with data, which has nothing that was committed after the caller's removal. It waits for as long as a
// role is unconfirmed.
func (s *Stream) Send(ctx context.Context, m any) error { return s.sendConfirmed(ctx, m, false) }

// SendEmpty is like Send for a message after which the client shows nothing.
func (s *Stream) SendEmpty(ctx context.Context, m any) error {
	if s.empty {
		return s.send(m)
	}
	return s.sendConfirmed(ctx, m, true) // that the data is gone is a change too
}

// sendConfirmed sends m once each role has been read after m's data. The cache may not know of a removal yet, but such a read
// sees every removal that precedes that data.
func (s *Stream) sendConfirmed(ctx context.Context, m any, empty bool) error {
	if s.cache == nil {
		return s.send(m)
	}
	since := now()
	s.reread(ctx)
	for {
		ready, err := s.admit(since, empty)
		if ready {
			return s.send(m)
		}
		if err == nil {
			err = supervise.Sleep(ctx, refreshInterval) // Run keeps reading, for all streams at once
		}
		if err != nil {
			return err
		}
	}
}

func (s *Stream) reread(ctx context.Context) {
	var keys []string
	for _, d := range s.followed {
		if d.role != "" && !d.confirmed {
			keys = append(keys, d.key)
		}
	}
	if len(keys) == 0 {
		return
	}
	s.account.Charge(time.Duration(len(keys)) * refreshPrice)
	clean, cancel := detached(ctx, lifetime) // a slower read would confirm nothing
	defer cancel()
	s.cache.load(clean, keys, func(string) {})
}

// admit reports whether a message whose data precedes since may be sent now. If so, the client counts as having it.
func (s *Stream) admit(since moment, empty bool) (ready bool, _ error) {
	s.cache.mu.Lock()
	defer s.cache.mu.Unlock()
	if s.err != nil {
		return false, context.Canceled // as the handler's context does. Serve returns the reason
	}
	ready = true
	for _, d := range s.followed {
		if d.ended != nil {
			return false, ErrUnconfirmed
		}
		isConfirmed := d.isFresh() && (d.confirmed || !d.asked.before(since))
		ready = ready && (isConfirmed || d.role == "") // a user who is no member has nothing to lose
	}
	if ready {
		s.empty = empty
	}
	return ready, nil
}

// Unconfirmed reports whether the client shows data that it may have lost the right to, or that cannot be updated for lack of a
// role. It is safe for concurrent use.
func (s *Stream) Unconfirmed() bool {
	if s.cache == nil {
		return false
	}
	s.cache.mu.Lock()
	defer s.cache.mu.Unlock()
	unconfirmed := s.unresolved.Load()
	for _, d := range s.followed {
		unconfirmed = unconfirmed || d.role != "" && !d.isFresh()
	}
	return unconfirmed && !s.empty
}

// interrupt reacts to the change of a role. The cache's mutex must be held.
func (s *Stream) interrupt(why error) {
	if s.empty {
		supervise.Signal(s.changed)
	} else if s.err == nil {
		s.err = why
		s.cancel()
	}
}
