package meter

import (
	"fmt"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	costsv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/costs/proto/costs/v1"
	forumv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/forum/proto/forum/v1"
	walletv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/wallet/proto/wallet/v1"
)

// The lottery borrows Concerns that have the right rules and indexes from other applications of the tests.
type (
	// prize is public, and indexed by its Board, which is the lottery. Its Points are its weight.
	prize = costsv1.Score
	// ledgerEntry and wonItem belong to their Author.
	ledgerEntry = forumv1.Note
	wonItem     = forumv1.Article
)

const (
	lotteryKey = "spring"
	pullPrice  = 10
	players    = 200
)

// lotteryPulls returns end users who pay from their wallets for random items.
func lotteryPulls() *Workload {
	var setup []Request
	for n, weight := range []int64{70, 20, 9, 1} {
		p := &prize{Id: fmt.Sprint("prize", n), Board: lotteryKey, Points: weight}
		setup = append(setup, Request{Step: costsv1.ScoreCreate(p).Step})
	}
	player := func(n int) string { return fmt.Sprintf("player%03d", n) }
	for n := range players {
		wallet := &walletv1.Wallet{Id: player(n), OwnerName: player(n), BalanceCents: 1_000_000}
		setup = append(setup, Request{Step: walletv1.WalletCreate(wallet).Step})
	}
	function, random := txn.NewFunction("lottery.v1.Lottery.Pull", pull), newRandom()
	return &Workload{
		Concerns: []rkcyimpl.Concern{
			walletv1.NewWallet(walletHandler{}), costsv1.NewScore(scoreHandler{}),
			forumv1.NewNote(nil), forumv1.NewArticle(nil),
		},
		Functions: []txn.Function{function},
		Setup:     setup,
		Next: func() Request {
			step := txn.Invoke[*wonItem](function, &walletv1.Key{Id: lotteryKey}).Step
			return Request{Step: step, User: player(random.IntN(players))}
		},
		BatchSize: 64,
	}
}

// These types embed nil interfaces, because the lottery calls only the commands that every Concern has.
type (
	walletHandler struct{ walletv1.WalletHandler }
	scoreHandler  struct{ costsv1.ScoreHandler }
)

// pull charges the caller's wallet, records that in a ledger, and gives the caller a random prize of a lottery.
func pull(tx txn.Tx, lottery *walletv1.Key) (*wonItem, error) {
	me := tx.Caller().Name
	prizes, err := costsv1.Scores(tx).Ranking(lottery.GetId()).List()
	if err != nil {
		return nil, err
	}
	wallet, err := walletv1.Wallets(tx).Edit(me, func(w *walletv1.Wallet) error {
		if w.BalanceCents < pullPrice {
			return txn.Errorf(errcode.FailedPrecondition, "the balance is too low")
		}
		w.BalanceCents -= pullPrice
		return nil
	}).Get()
	if err != nil {
		return nil, err
	}
	forumv1.Notes(tx).Create(&ledgerEntry{Id: tx.NewKey(), Author: me, Text: "lottery " + tx.ID().String()})

	won := draw(tx, prizes)
	item := &wonItem{Id: tx.NewKey(), Author: me, Tags: []string{won.GetId()}}
	forumv1.Articles(tx).Create(item)
	wallet.Label = "has won " + won.GetId()
	walletv1.Wallets(tx).Update(wallet, "label")
	return item, nil
}

// draw chooses one of the prizes by their weights.
func draw(tx txn.Tx, prizes []*prize) *prize {
	var total int64
	for _, p := range prizes {
		total += p.GetPoints()
	}
	rest := tx.Rand().Int64N(total)
	for rest >= prizes[0].GetPoints() {
		rest -= prizes[0].GetPoints()
		prizes = prizes[1:]
	}
	return prizes[0]
}
