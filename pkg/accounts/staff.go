package accounts

import (
	"github.com/rocketcycle/rocketcycle/pkg/accounts/internal/address"
	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// staff implements pb.AccountServiceHandler.
type staff struct{ functions functions }

// Disable implements pb.AccountServiceHandler.
func (staff) Disable(tx txn.Tx, in *pb.AccountRequest) (*pb.User, error) {
	return change(tx, in, func(a *account) error { return a.setDisabled(true) })
}

// Enable implements pb.AccountServiceHandler.
func (staff) Enable(tx txn.Tx, in *pb.AccountRequest) (*pb.User, error) {
	return change(tx, in, func(a *account) error { return a.setDisabled(false) })
}

// Delete implements pb.AccountServiceHandler.
func (s staff) Delete(tx txn.Tx, in *pb.AccountRequest) (*pb.User, error) {
	return change(tx, in, s.functions.delete)
}

// Restore implements pb.AccountServiceHandler.
func (staff) Restore(tx txn.Tx, in *pb.AccountRequest) (*pb.User, error) {
	return change(tx, in, (*account).restore)
}

func change(tx txn.Tx, in *pb.AccountRequest, apply func(*account) error) (*pb.User, error) {
	a, err := readAccount(tx, keyOf(in.GetId()))
	if err != nil {
		return nil, err
	}
	err = apply(a)
	return a.user(), err
}

// restore gives an account to the owner of its former address.
func (a *account) restore() error {
	email := address.ASCII(a.GetFormerEmail())
	if email == "" {
		return txn.Errorf(errcode.FailedPrecondition, "the account has no former_email: it has not lost an address, or has got another")
	}
	holder, err := holderOf(a.tx, email)
	if err != nil {
		return err
	}
	if holder != nil && holder.GetId() != a.GetId() {
		if err := holder.lockOut(); err != nil { // its providers would otherwise still lead to it
			return err
		}
		if err := holder.displace(); err != nil {
			return err
		}
	}
	if err := a.lockOut(); err != nil { // nothing shows that the mailbox's owner has chosen the password
		return err
	}
	if err := a.setConfirmedEmail(email); err != nil {
		return err
	}
	a.Disabled = false
	return a.store()
}

// lockOut disables an account, and removes every way to log in to it.
func (a *account) lockOut() error {
	a.PasswordHash = ""
	a.Devices = nil
	if err := a.unlink(func(*pb.Identity) bool { return true }); err != nil {
		return err
	}
	return a.setDisabled(true)
}
