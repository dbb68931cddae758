package accounts

import (
	"cmp"

	"google.golang.org/protobuf/proto"

	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// validator keeps a load or a direct edit, as in the portal, from bypassing the rules of the routes. Their own
// transactions have no caller.
type validator struct{}

// ValidateCreate refuses an account with which nobody could log in. It also puts the address into its stored spelling.
func (validator) ValidateCreate(ctx concern.Context, in *pb.UserAccount) error {
	hash := in.GetPasswordHash()
	hasTokens := len(in.GetLogins())+len(in.GetDevices())+len(in.GetLinks())+len(in.GetIdentities()) > 0
	switch {
	case !keyForm.MatchString(in.GetId()):
		return errInvalid("id", "the key of an account must have 1 to 64 ASCII letters, digits, hyphens or underscores")
	case hasTokens && ctx.Caller().Name != "":
		return errInvalid("logins", "a new account cannot have logins, devices, links or identities")
	case hash != "" && parseHash(hash) == nil:
		return errInvalid("password_hash", "the hash must be bcrypt with a cost of at most %d, "+
			"or Argon2id or Argon2i in the PHC format with at most %d MiB, and %d MiB over all passes",
			maxBcryptCost, maxArgonMemoryKiB>>10, maxArgonWorkKiB>>10)
	case hash == "" && in.GetEmail() == "" && len(in.GetIdentities()) == 0:
		return errInvalid("password_hash", "an account needs a hash, or an address with which to reset its password")
	case hash == "" && in.GetEmail() != "" && !in.GetEmailConfirmed():
		return errInvalid("email_confirmed", "an account without a hash needs a confirmed address, or no reset could open it")
	}
	if in.GetEmail() != "" {
		email, err := newEmail("email", in.GetEmail())
		if err != nil {
			return err
		}
		in.Email = email
	}
	return cmp.Or(checkName("name", in.GetName()), checkIdentified(in))
}

// checkIdentified returns an error if nothing would lead to an account.
func checkIdentified(a *pb.UserAccount) error {
	switch {
	case a.GetEmail() == "" && a.GetEmailConfirmed():
		return errInvalid("email_confirmed", "there is no address that could be confirmed")
	case a.GetEmail() == "" && a.GetName() == "" && a.GetFormerEmail() == "" && len(a.GetIdentities()) == 0:
		return errInvalid("email", "an account needs an e-mail address or a name")
	}
	return nil
}

// ValidateUpdate refuses an edit that would leave access tokens valid, or would set a secret. It also checks a new address
// or name.
func (validator) ValidateUpdate(ctx concern.Context, before, after *pb.UserAccount) error {
	if ctx.Caller().Name != "" && changesSecrets(before, after) {
		return txn.Errorf(errcode.FailedPrecondition, "the secret fields of an account cannot be edited; to end its logins, "+
			"use POST /auth/accounts/%s:disable, and then :enable", after.GetId()).With(errdetail.Public, "true")
	}
	if after.GetDisabled() && len(after.GetLogins()) > 0 {
		return errHasLogins("POST /auth/accounts/" + after.GetId() + ":disable")
	}
	newAddress, newName := before.GetEmail() != after.GetEmail(), before.GetName() != after.GetName()
	if newAddress && after.GetEmailConfirmed() {
		return errInvalid("email_confirmed", "nobody has confirmed the new address; set email_confirmed to false in the same edit")
	}
	if newAddress && after.GetEmail() != "" {
		stored, err := newEmail("email", after.GetEmail())
		if err != nil {
			return err
		}
		if stored != after.GetEmail() {
			return errInvalid("email", "write this address as %q", stored)
		}
	}
	if newName {
		return cmp.Or(checkName("name", after.GetName()), checkIdentified(after))
	}
	if newAddress {
		return checkIdentified(after)
	}
	return nil
}

// changesSecrets reports whether an edit changes a secret field, other than by clearing it in a disabled account.
func changesSecrets(before, after *pb.UserAccount) bool {
	old, next := secretsOf(before).ProtoReflect(), secretsOf(after).ProtoReflect()
	if after.GetDisabled() {
		fields := old.Descriptor().Fields()
		for i := range fields.Len() {
			if !next.Has(fields.Get(i)) {
				old.Clear(fields.Get(i))
			}
		}
	}
	return !proto.Equal(old.Interface(), next.Interface())
}

func secretsOf(a *pb.UserAccount) *pb.UserAccount {
	return &pb.UserAccount{
		PasswordHash: a.GetPasswordHash(), Logins: a.GetLogins(), Devices: a.GetDevices(), Links: a.GetLinks(),
		Identities: a.GetIdentities(),
	}
}

// ValidateDelete refuses to delete an account that has logins.
func (validator) ValidateDelete(_ concern.Context, before *pb.UserAccount) error {
	if len(before.GetLogins()) > 0 {
		return errHasLogins("DELETE /auth/accounts/" + before.GetId())
	}
	return nil
}

func errHasLogins(remedy string) error {
	return txn.Errorf(errcode.FailedPrecondition, "this would not end the account's logins; use %s instead", remedy).
		With(errdetail.Public, "true")
}
