package guide

import (
	"context"
	"crypto/ed25519"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/jackc/pgx/v5"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	pb "github.com/rocketcycle/rocketcycle/test/guide/proto/login/v1"
)

// This file is the application that docs/guide/login.md is taken from.

// Login implements pb.LoginServiceHandler.
type Login struct {
	KeyFile string
}

// validName keeps "Bob" and "bob " from posing as "bob".
var validName = regexp.MustCompile(`^[a-z0-9_]{1,32}$`)

func (l Login) SignUp(ctx context.Context, runner txn.Runner, in *pb.Credentials) (*pb.Session, error) {
	if !validName.MatchString(in.GetName()) {
		return nil, txn.Errorf(errcode.InvalidArgument, "a name must have 1 to 32 lower-case letters, digits or underscores")
	}
	password := []byte(in.GetPassword())
	if len(password) < 8 || len(password) > 72 {
		return nil, txn.Errorf(errcode.InvalidArgument, "a password must have 8 to 72 bytes")
	}
	var hash []byte
	err := withCPU(ctx, func() (err error) {
		hash, err = bcrypt.GenerateFromPassword(password, bcrypt.DefaultCost)
		return err
	})
	if err != nil {
		return nil, err
	}
	account := &pb.UserAccount{Id: txn.NewID().String(), Name: in.GetName(), PasswordHash: string(hash)}
	session, err := l.newSession(account.GetId()) // first, so that its failure leaves no account behind
	if err != nil {
		return nil, err
	}
	if _, err := txn.Do(ctx, runner, pb.UserAccountCreate(account)); err != nil {
		return nil, err
	}
	return session, nil
}

var errWrongCredentials = txn.Errorf(errcode.PermissionDenied, "the name or the password is wrong")

func (l Login) LogIn(ctx context.Context, runner txn.Runner, in *pb.Credentials) (*pb.Session, error) {
	if !validName.MatchString(in.GetName()) {
		return nil, errWrongCredentials
	}
	var id, hash string
	err := postgres.ReaderOf(runner).Read(ctx, storage.Acknowledged, func(tx postgres.Tx) error {
		err := tx.QueryRow(ctx, "SELECT id, password_hash FROM user_account WHERE name = $1", in.GetName()).Scan(&id, &hash)
		if errors.Is(err, pgx.ErrNoRows) {
			return errWrongCredentials
		}
		return err
	}, pb.UserAccountConcern)
	if err != nil {
		return nil, err
	}
	if _, err := txn.Do(ctx, runner, pb.LoginServiceCountAttempt(&pb.Quota{Id: id})); err != nil {
		return nil, err
	}
	err = withCPU(ctx, func() error { return bcrypt.CompareHashAndPassword([]byte(hash), []byte(in.GetPassword())) })
	if errors.Is(err, bcrypt.ErrMismatchedHashAndPassword) {
		return nil, errWrongCredentials
	} else if err != nil {
		return nil, err
	}
	return l.newSession(id)
}

func (Login) CountAttempt(tx txn.Tx, in *pb.Quota) (*emptypb.Empty, error) {
	quota, err := pb.Quotas(tx).Ensure(&pb.Quota{Id: in.GetId()}).Get()
	if err != nil {
		return nil, err
	}
	if tx.Now().Sub(quota.GetSince().AsTime()) > 15*time.Minute {
		quota.Attempts, quota.Since = 0, timestamppb.New(tx.Now())
	}
	if quota.GetAttempts() >= 10 {
		return nil, txn.Errorf(errcode.ResourceExhausted, "too many attempts; try again in 15 minutes")
	}
	quota.Attempts++
	pb.Quotas(tx).Update(quota, "attempts", "since")
	return &emptypb.Empty{}, nil
}

var hashers = make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2))

// withCPU keeps hashing to half of the cores.
func withCPU(ctx context.Context, hash func() error) error {
	select {
	case hashers <- struct{}{}:
		defer func() { <-hashers }()
		return hash()
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (l Login) newSession(account string) (*pb.Session, error) {
	key, err := os.ReadFile(l.KeyFile)
	if err != nil {
		return nil, err
	}
	token := jwt.NewWithClaims(jwt.SigningMethodEdDSA, jwt.MapClaims{
		"iss": "https://app.example", "aud": "app", "sub": account, "exp": time.Now().Add(time.Hour).Unix(),
	})
	token.Header["kid"] = "1"
	signed, err := token.SignedString(ed25519.PrivateKey(key))
	return &pb.Session{Token: signed}, err
}

func writeKeys(dir string) error {
	if _, err := os.Stat(filepath.Join(dir, "signing.key")); err == nil {
		return errors.New("signing.key already exists")
	}
	public, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		return err
	}
	x := base64.RawURLEncoding.EncodeToString(public)
	set := fmt.Appendf(nil, `{"keys": [{"kid": "1", "kty": "OKP", "crv": "Ed25519", "x": %q}]}`, x)
	return errors.Join(
		os.WriteFile(filepath.Join(dir, "signing.key"), private, 0o600),
		os.WriteFile(filepath.Join(dir, "jwks.json"), set, 0o600))
}

func (Login) WhoAmI(tx txn.Tx, _ *emptypb.Empty) (*pb.Identity, error) {
	return &pb.Identity{User: tx.Caller().Name}, nil
}
