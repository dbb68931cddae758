package main

import (
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"

	pb "depot/proto/depot/v1"
)

// Service has the functions. No upgrade step may change them: work that a release has accepted must finish as it would
// have, even if today's code would refuse the same request.
type Service struct{}

func (Service) Richest(tx txn.Tx, town *pb.Key) (*pb.Ranking, error) {
	ids, err := pb.Wallets(tx).Richest(town.GetId()).Limit(100).Keys().Get()
	return &pb.Ranking{Ids: ids}, err
}

func (Service) Transfer(tx txn.Tx, in *pb.Payment) (*pb.Wallet, error) {
	wallets, amount := pb.Wallets(tx), &pb.Amount{Value: in.GetAmount()}
	wallets.Withdraw(in.GetFrom(), amount)
	return wallets.Deposit(in.GetTo(), amount).Get()
}

func (Service) TransferLater(tx txn.Tx, in *pb.Payment) (*pb.Payment, error) {
	due := tx.Now().Add(time.Duration(in.GetDelaySeconds()) * time.Second)
	pb.Wallets(tx).ScheduleCall(in.GetFrom(), in.GetTo(), pb.DepotServiceTransfer(in).At(due))
	return in, nil
}

func (Service) CancelTransfer(tx txn.Tx, in *pb.Payment) (*pb.Payment, error) {
	pb.Wallets(tx).CancelCall(in.GetFrom(), in.GetTo())
	return in, nil
}

func (Service) Stash(tx txn.Tx, in *pb.Payment) (*pb.Safe, error) {
	if _, err := pb.Wallets(tx).Withdraw(in.GetFrom(), &pb.Amount{Value: in.GetAmount()}).Get(); err != nil {
		return nil, err
	}
	return pb.Safes(tx).Update(&pb.Safe{Id: in.GetTo(), Balance: in.GetAmount()}, "balance").Get()
}

func (Service) Escrow(saga txn.Saga, in *pb.Payment) (*pb.Wallet, error) {
	wallets, amount := pb.Wallets(saga), &pb.Amount{Value: in.GetAmount()}
	if _, err := wallets.Withdraw(in.GetFrom(), amount).Get(); err != nil {
		return nil, err
	}
	verdict, err := txn.Await(saga, pb.VerdictRead(in.GetTo()), 24*time.Hour, func(*pb.Verdict) bool { return true })
	if err != nil {
		return nil, err
	}
	if !verdict.GetApproved() {
		return nil, txn.Errorf(errcode.FailedPrecondition, "the payment was not approved")
	}
	return wallets.Deposit(in.GetTo(), amount).Get()
}

// Wallet has the commands of a wallet.
type Wallet struct{}

func (Wallet) Withdraw(_ concern.Context, w *pb.Wallet, in *pb.Amount) (*pb.Wallet, error) {
	w.Balance -= in.GetValue()
	return w, nil
}

func (Wallet) Deposit(_ concern.Context, w *pb.Wallet, in *pb.Amount) (*pb.Wallet, error) {
	w.Balance += in.GetValue()
	return w, nil
}
