package main

import (
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"

	pb "ledger/proto/ledger/v1"
)

// Service implements the functions.
type Service struct{}

func (Service) Open(tx txn.Tx, in *pb.OpenRequest) (*pb.Ids, error) {
	opened := &pb.Ids{}
	for _, a := range in.Accounts {
		pb.Accounts(tx).Create(a)
		opened.Ids = append(opened.Ids, a.Id)
	}
	return opened, nil
}

func (Service) Transfer(tx txn.Tx, in *pb.TransferRequest) (*pb.Account, error) {
	accounts, amount := pb.Accounts(tx), &pb.Amount{Value: in.Amount}
	accounts.Deposit(in.To, amount)
	return accounts.Withdraw(in.From, amount).Get()
}

// Account implements the commands of an account.
type Account struct{}

func (Account) Deposit(_ concern.Context, a *pb.Account, in *pb.Amount) (*pb.Account, error) {
	a.Balance += in.Value
	return a, nil
}

func (Account) Withdraw(_ concern.Context, a *pb.Account, in *pb.Amount) (*pb.Account, error) {
	a.Balance -= in.Value
	return a, nil
}
