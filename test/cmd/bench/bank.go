package main

import (
	"context"
	"io/fs"
	"math/rand/v2"
	"strconv"
	"testing/fstest"

	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	bankv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/bank/proto/bank/v1"
)

const walletTable = "CREATE TABLE wallet (realm integer, number integer, balance bigint NOT NULL, " +
	"payments bigint NOT NULL, PRIMARY KEY (realm, number));"

// bankApplication returns the application for the transfer workloads.
func bankApplication() node.Application {
	return node.Application{
		Name:       appBank,
		Concerns:   []node.Concern{bankv1.NewAccount(account{}), bankv1.NewWallet(wallet{})},
		Services:   []node.Service{bankv1.NewBank(bank{})},
		Migrations: fstest.MapFS{"09000_bank.sql": {Data: []byte("-- +goose Up\n" + bankv1.Tables + walletTable)}},
	}
}

// withBank returns a release of an application that adds the bank's Concerns, service and migration.
func withBank(app node.Application) node.Application {
	added := bankApplication()
	migrations := fstest.MapFS{}
	for _, files := range []fs.FS{app.Migrations, added.Migrations} {
		names, _ := fs.Glob(files, "*.sql") // the files are in memory, so neither call fails
		for _, name := range names {
			data, _ := fs.ReadFile(files, name)
			migrations[name] = &fstest.MapFile{Data: data}
		}
	}
	app.Concerns = append(app.Concerns, added.Concerns...)
	app.Services = append(app.Services, added.Services...)
	app.Migrations = migrations
	return app
}

// bank implements bankv1.BankHandler.
type bank struct{}

func (bank) Transfer(tx txn.Tx, in *bankv1.TransferRequest) (*bankv1.Account, error) {
	accounts := bankv1.Accounts(tx)
	accounts.Add(in.GetFrom(), &bankv1.Amount{Value: -in.GetAmount()})
	return accounts.Add(in.GetTo(), &bankv1.Amount{Value: in.GetAmount()}).Get()
}

func (bank) Pay(tx txn.Tx, in *bankv1.PayRequest) (*bankv1.Wallet, error) {
	wallets := bankv1.Wallets(tx)
	wallets.Add(bankv1.WalletKey{Realm: in.GetRealm(), Number: in.GetFrom()}, &bankv1.Amount{Value: -in.GetAmount()})
	return wallets.Add(bankv1.WalletKey{Realm: in.GetToRealm(), Number: in.GetTo()}, &bankv1.Amount{Value: in.GetAmount()}).Get()
}

type account struct{}

func (account) Add(_ concern.Context, a *bankv1.Account, in *bankv1.Amount) (*bankv1.Account, error) {
	return a, addTo(&a.Balance, in)
}

type wallet struct{}

func (wallet) Add(_ concern.Context, w *bankv1.Wallet, in *bankv1.Amount) (*bankv1.Wallet, error) {
	w.Payments++
	return w, addTo(&w.Balance, in)
}

func addTo(balance *int64, in *bankv1.Amount) error {
	if *balance+in.GetValue() < 0 {
		return txn.Errorf(errcode.FailedPrecondition, "the balance is %d, not %d", *balance, -in.GetValue())
	}
	*balance += in.GetValue()
	return nil
}

// transfer returns a request that moves money between the accounts that pick chooses among the first n.
func transfer(pick picker, n int) call {
	return func(ctx context.Context, conn grpc.ClientConnInterface, rnd *rand.Rand) error {
		from, to := pick(rnd, n)
		_, err := bankv1.NewBankClient(conn).Transfer(ctx, &bankv1.TransferRequest{
			From: strconv.Itoa(from), To: strconv.Itoa(to), Amount: 1 + rnd.Int64N(5),
		})
		return err
	}
}
