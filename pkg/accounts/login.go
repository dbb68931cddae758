package accounts

import (
	"cmp"
	"context"
	"crypto/rand"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

func (s *server) logIn(ctx context.Context, in *request) (*response, error) {
	who := &pb.LookupInput{}
	switch identifier := strings.TrimSpace(cmp.Or(in.Email, in.Name)); {
	case in.Password == "": // the user may have typed it into the other field, and a lookup can reach the log
		return nil, errRefused(pb.Outcome_WRONG_CREDENTIALS)
	case isName(identifier):
		who.Name = identifier
	case isEmail(identifier):
		who.Email = identifier
	default:
		return nil, errRefused(pb.Outcome_WRONG_CREDENTIALS)
	}
	found, err := s.lookUp(ctx, in, who)
	if err != nil {
		return nil, err
	}
	login := newLoginOn(in.DeviceToken)
	input := &pb.PasswordInput{Login: login.hashes()}
	var refund func()
	input.Guess, refund, err = s.guess(ctx, in, found, func() {
		if isImported(found.GetPasswordHash()) {
			input.Rehash = hashPassword(in.Password)
		}
	})
	if err != nil {
		return nil, err
	}
	if found.GetUser() == nil {
		return nil, errRefused(pb.Outcome_WRONG_CREDENTIALS)
	}
	if !input.GetGuess().GetCorrect() {
		input.Rehash = "" // the input is recorded, and this may be the user's password for another site
	}
	out, err := s.call(ctx, passwordFunction, input)
	if err != nil {
		return nil, err
	}
	refund()
	return s.welcome(ctx, in, login, out)
}

// usePassword counts a wrong password, and logs in with the right one.
func (functions) usePassword(tx txn.Tx, in *pb.PasswordInput) (*pb.Outcome, error) {
	if in.GetLogin() == nil || in.GetNewPasswordHash() != "" {
		return nil, errOldEdge()
	}
	a, err := readAccount(tx, in.GetGuess().GetAccount())
	if err != nil {
		return refuseIfMissing(err, pb.Outcome_WRONG_CREDENTIALS)
	}
	if refusal, err := a.judge(in.GetGuess()); refusal != nil || err != nil {
		return refusal, err
	}
	if a.GetDisabled() {
		return refuse(pb.Outcome_ACCOUNT_DISABLED)
	}
	a.PasswordHash = cmp.Or(in.GetRehash(), a.GetPasswordHash())
	return a.save(a.begin(in.GetLogin()))
}

func (s *server) refresh(ctx context.Context, in *request) (*response, error) {
	token, ok := parseRefreshToken(in.RefreshToken)
	if !ok {
		return nil, errRefused(pb.Outcome_NOT_LOGGED_IN)
	}
	next := token
	next.secret = rand.Text()
	out, err := s.call(ctx, refreshFunction, &pb.RefreshInput{Token: token.presented(), Next: hashOf(next.secret)})
	if err != nil {
		return nil, err
	}
	granted, err := s.grant(token, out)
	if err == nil && out.GetRotated() {
		granted.RefreshToken = next.text()
		granted.DeviceToken = in.DeviceToken // this renews its cookie, which a login can outlast
	}
	return granted, err
}

func (f functions) refresh(tx txn.Tx, in *pb.RefreshInput) (*pb.Outcome, error) {
	a, err := readAccount(tx, in.GetToken().GetAccount())
	if err != nil {
		return refuseIfMissing(err, pb.Outcome_NOT_LOGGED_IN)
	}
	login, current := a.login(in.GetToken())
	if login == nil {
		return &pb.Outcome{Refusal: pb.Outcome_NOT_LOGGED_IN}, nil
	}
	if !current { // two clients have had this login, and we cannot tell which is the thief
		a.end(login)
		return a.save(&pb.Outcome{Refusal: pb.Outcome_NOT_LOGGED_IN})
	}
	if login.GetBegan() == nil {
		login.Began = timestamppb.New(tx.Now())
	}
	if f.isTooOld(tx, login) {
		a.end(login)
		return a.save(&pb.Outcome{Refusal: pb.Outcome_NOT_LOGGED_IN})
	}
	refreshes := storedBucket{refreshRate(), &login.RefreshesFullAt}
	if refusal := refreshes.tryTake(tx.Now()); refusal != nil {
		return refusal, nil
	}
	out := a.grantAccess(login)
	out.Rotated = a.rotate(login, in.GetToken().GetRefresh(), in.GetNext())
	return a.save(out)
}

func (f functions) isTooOld(tx txn.Tx, l *pb.Login) bool {
	return l.GetBegan() != nil && tx.Now().Sub(l.GetBegan().AsTime()) >= f.maxLoginAge
}

// loggedIn returns the account and the login of a current refresh token. If there are none, the account is nil.
func (f functions) loggedIn(tx txn.Tx, token *pb.PresentedToken) (*account, *pb.Login, error) {
	if token == nil {
		return nil, nil, nil
	}
	a, err := readAccount(tx, token.GetAccount())
	if isNotFound(err) {
		return nil, nil, nil
	}
	if err != nil {
		return nil, nil, err
	}
	login, current := a.login(token)
	if !current || f.isTooOld(tx, login) {
		return nil, nil, nil
	}
	return a, login, nil
}

func (s *server) logOut(ctx context.Context, in *request) (*response, error) {
	err := errRefused(pb.Outcome_NOT_LOGGED_IN)
	if token, ok := parseRefreshToken(in.RefreshToken); ok {
		_, err = s.call(ctx, logOutFunction, &pb.LogOutInput{Token: token.presented(), Everywhere: in.Everywhere})
	}
	// A client that is not logged in has what it wants, unless it wants to end the other logins too.
	if status.Code(err) == codes.Unauthenticated && !in.Everywhere {
		err = nil
	}
	return &response{loggedOut: true}, err
}

func (functions) logOut(tx txn.Tx, in *pb.LogOutInput) (*pb.Outcome, error) {
	a, err := readAccount(tx, in.GetToken().GetAccount())
	if err != nil {
		return refuseIfMissing(err, pb.Outcome_NOT_LOGGED_IN)
	}
	login, current := a.login(in.GetToken())
	if login == nil {
		return &pb.Outcome{Refusal: pb.Outcome_NOT_LOGGED_IN}, nil
	}
	a.end(login)
	if !current {
		return a.save(&pb.Outcome{Refusal: pb.Outcome_NOT_LOGGED_IN})
	}
	if in.GetEverywhere() {
		a.endAll()
	}
	return a.save(&pb.Outcome{})
}
