package main

import (
	"context"
	"crypto/sha256"
	_ "embed"
	"math/rand/v2"
	"strconv"
	"testing/fstest"
	"time"

	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	bankv1 "github.com/rocketcycle/rocketcycle/test/cmd/bench/proto/bank/v1"
)

//go:embed proto/bank/v1/bank.rkcy.sql
var bankTables string

const walletTable = "CREATE TABLE wallet (realm integer, number integer, balance bigint NOT NULL, " +
	"payments bigint NOT NULL, PRIMARY KEY (realm, number));"

// bankApplication returns the application for the transfer workloads.
func bankApplication() node.Application {
	return node.Application{
		Name:       appBank,
		Concerns:   []node.Concern{bankv1.NewAccount(account{}), bankv1.NewWallet(wallet{})},
		Services:   []node.Service{bankv1.NewBank(bank{})},
		Migrations: fstest.MapFS{"00001_tables.sql": {Data: []byte("-- +goose Up\n" + bankTables + walletTable)}},
	}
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
	wallets.Add(bankv1.WalletKey{Realm: in.GetRealm(), Number: in.GetFrom()},
		&bankv1.Amount{Value: -in.GetAmount(), Hashes: in.GetHashes()})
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
	hash(in.GetHashes())
	*balance += in.GetValue()
	return nil
}

// hash computes n hashes, to keep a core busy.
func hash(n int32) (sum [sha256.Size]byte) {
	for range n {
		sum = sha256.Sum256(sum[:])
	}
	return sum
}

// hashesIn returns the number of hashes that this machine computes in the given time.
func hashesIn(d time.Duration) int32 {
	const n = 20_000
	fastest := time.Hour
	for range 20 {
		began := time.Now()
		hash(n)
		fastest = min(fastest, time.Since(began))
	}
	return int32(n * d / fastest) //nolint:gosec // the value is too small to overflow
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
