package accounts

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const maxIdentities = 10

func identityKey(i *pb.Identity) string {
	sum := sha256.Sum256([]byte(i.GetIssuer() + "\n" + i.GetSubject()))
	return hex.EncodeToString(sum[:])
}

// ownerOf returns the account to which an identity logs in, or nil.
func ownerOf(tx txn.Tx, identity *pb.Identity) (*account, error) {
	key := identityKey(identity)
	var a *account
	owner, err := pb.IdentityOwners(tx).Read(key).Get()
	if err == nil {
		a, err = readAccount(tx, owner.GetAccount())
	}
	switch {
	case isNotFound(err):
		return nil, nil
	case err != nil:
		return nil, err
	case !slices.ContainsFunc(a.GetIdentities(), func(i *pb.Identity) bool { return identityKey(i) == key }):
		return nil, nil // staff have deleted the account, or cleared its identities
	}
	return a, nil
}

func (a *account) addIdentity(identity *pb.Identity) error {
	if len(a.GetIdentities()) >= maxIdentities {
		return txn.Errorf(errcode.FailedPrecondition, "an account can have at most %d logins at providers", maxIdentities)
	}
	a.Identities = append(a.Identities, identity)
	_, err := pb.IdentityOwners(a.tx).Upsert(&pb.IdentityOwner{Id: identityKey(identity), Account: a.GetId()}, txn.AllFields).Get()
	return err
}

// addLaterIdentity adds an identity to an existing account, until its next reset. A thief with the password can ask for
// one, or change the address to one that a provider vouches for. The owner's comes back by itself if it has the address.
func (a *account) addLaterIdentity(identity *pb.Identity) error {
	identity.ByRequest = true
	return a.addIdentity(identity)
}

// unlink removes the selected identities.
func (a *account) unlink(selects func(*pb.Identity) bool) error {
	for _, identity := range a.GetIdentities() {
		if !selects(identity) {
			continue
		}
		if _, err := pb.IdentityOwners(a.tx).Delete(identityKey(identity)).Get(); err != nil && !isNotFound(err) {
			return err
		}
	}
	a.Identities = slices.DeleteFunc(a.Identities, selects)
	return nil
}

// useIdentity logs in a user for whom a provider has vouched, or links that user to an account.
func (f functions) useIdentity(tx txn.Tx, in *pb.IdentityInput) (*pb.Outcome, error) {
	a, err := ownerOf(tx, in.GetIdentity())
	if err != nil {
		return nil, err
	}
	if in.GetToken() != nil {
		return f.linkIdentity(tx, in, a)
	}
	linksByAddress := a == nil && in.GetEmail() != ""
	if linksByAddress {
		a, err = holderOf(tx, in.GetEmail())
		if err != nil {
			return nil, err
		}
	}
	if a == nil {
		return f.signUpWithIdentity(tx, in)
	}
	// Any provider can claim an address, and so could anyone at a sign-up in version 0.1.0. A second account would not
	// be what this user wants either.
	if linksByAddress && (!in.GetAuthoritative() || !a.GetEmailConfirmed()) {
		return nil, errTaken("email", "an account with this address already exists; log in to it, and connect the provider there")
	}
	if a.GetDisabled() {
		return refuse(pb.Outcome_ACCOUNT_DISABLED)
	}
	if linksByAddress {
		if err := a.addLaterIdentity(in.GetIdentity()); err != nil {
			return nil, err
		}
	}
	out := a.beginWithIdentity(in)
	out.Linked = linksByAddress
	return a.save(out)
}

func (a *account) beginWithIdentity(in *pb.IdentityInput) *pb.Outcome {
	out := a.begin(in.GetLogin())
	login := a.GetLogins()[len(a.GetLogins())-1]
	login.Authenticated = timestamppb.New(a.tx.Now().Add(-time.Duration(in.GetAgeSeconds()) * time.Second))
	return out
}

// signUpWithIdentity creates an account. It gets the claimed address only from a provider that is authoritative for it.
func (f functions) signUpWithIdentity(tx txn.Tx, in *pb.IdentityInput) (*pb.Outcome, error) {
	form := &pb.SignUpForm{}
	if in.GetAuthoritative() {
		form.Email = in.GetEmail()
	}
	a := newAccount(tx, form)
	if err := a.addIdentity(in.GetIdentity()); err != nil {
		return nil, err
	}
	out := a.beginWithIdentity(in)
	if !in.GetAuthoritative() && in.GetEmail() != "" && len(in.GetLink()) > 0 {
		asked, err := a.askToConfirm(pb.Link_CHANGE_EMAIL, in.GetLink(), in.GetEmail())
		if err != nil {
			return nil, err
		}
		out.LinkStored = asked.GetRefusal() == pb.Outcome_NONE
	}
	return f.create(a, out, in.GetDetails())
}

// linkIdentity adds an identity to the account of a login, in which the edge has seen the user authenticate and ask.
func (f functions) linkIdentity(tx txn.Tx, in *pb.IdentityInput, owner *account) (*pb.Outcome, error) {
	a, _, err := f.loggedIn(tx, in.GetToken())
	switch {
	case err != nil:
		return nil, err
	case a == nil:
		return refuse(pb.Outcome_NOT_LOGGED_IN)
	case owner != nil && owner.GetId() != a.GetId():
		return nil, errTaken("provider", "this login at the provider belongs to another account")
	case owner != nil:
		return &pb.Outcome{User: a.user()}, nil
	}
	if err := a.addLaterIdentity(in.GetIdentity()); err != nil {
		return nil, err
	}
	return a.save(&pb.Outcome{Linked: true})
}
