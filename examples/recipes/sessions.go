package recipes

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"net/http"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/emptypb"

	pb "github.com/rocketcycle/rocketcycle/examples/recipes/proto/inbox/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// This file has the sessions and the events of docs/guide/contracts.md.

// Inbox implements the methods of InboxService.
type Inbox struct{}

// InboxService serves guests, who are identified by a cookie.
func InboxService() service.Definition {
	inbox := pb.NewInboxService(Inbox{})
	inbox.Open = openSessions
	return inbox
}

func hashOf(token string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(token))) }

// Join starts the session of a new guest.
//
//nolint:gosec // SetCookie adds the safe attributes
func (Inbox) Join(ctx context.Context, runner txn.Runner, _ *emptypb.Empty) (*pb.Guest, error) {
	token := rand.Text()
	if err := edge.SetCookie(ctx, &http.Cookie{Name: "session", Value: token}); err != nil {
		return nil, err
	}
	session, err := txn.Do(ctx, runner, pb.SessionCreate(&pb.Session{Id: hashOf(token), User: rand.Text()}).Trusted())
	return &pb.Guest{User: session.GetUser()}, err
}

func openSessions(host service.Host) (service.Opened, error) {
	verify := func(ctx context.Context, token string) (string, time.Time, error) {
		session, err := txn.Do(ctx, host.Runner, pb.SessionRead(hashOf(token)))
		return session.GetUser(), host.Now().Add(time.Hour), err
	}
	return service.Opened{Tokens: &service.Tokens{Issuer: "guest", Cookies: []string{"session"}, Verify: verify}}, nil
}

// CountUnread reads the caller's inbox.
func (Inbox) CountUnread(tx txn.Tx, _ *emptypb.Empty) (*pb.Count, error) {
	inbox, err := pb.Inboxes(tx).Read(tx.Caller().Name).Get()
	if txn.CodeOf(err) == errcode.NotFound {
		err = nil
	}
	return &pb.Count{Unread: inbox.GetUnread()}, err
}

// Notify sends the number of unread messages whenever it changes.
func (Inbox) Notify(_ txn.Runner, in *emptypb.Empty, out grpc.ServerStreamingServer[pb.Count]) error {
	for count, err := range edge.Follow(out.Context(), pb.InboxServiceCountUnread(in)) {
		if err == nil {
			err = out.Send(count)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
