package rpgtest

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// payOnce moves the gold of a trade's left side to its right side. It fails if the amount is odd, once it has locked both.
var payOnce = txn.NewFunction("test.PayOnce", func(tx txn.Tx, in *rpgv1.TradeRequest) (*rpgv1.Character, error) {
	funds, characters := &rpgv1.Funds{Currency: in.GetLhs().GetCurrency()}, rpgv1.Characters(tx)
	debit := characters.DebitFunds(in.GetLhs().GetCharacterId(), funds)
	payee, err := characters.CreditFunds(in.GetRhs().GetCharacterId(), funds).Get()
	if _, failure := debit.Get(); err == nil && (failure != nil || funds.GetCurrency().GetGold()%2 == 1) {
		err = txn.Errorf(errcode.FailedPrecondition, "the payment is not possible")
	}
	return payee, err
})

// PayInSteps calls payOnce for each amount in a list, and ignores its failures. It sleeps at an amount of 0,
// and a string in the list names the payer of the amounts that follow it.
var PayInSteps = txn.NewSaga("test.PayInSteps", func(saga txn.Saga, in *structpb.ListValue) (*rkcyv1.Empty, error) {
	payer := KeyInPartition("a", 0)
	for _, amount := range in.GetValues() {
		if id := amount.GetStringValue(); id != "" {
			payer = id
			continue
		}
		if amount.GetNumberValue() == 0 {
			_ = saga.Sleep(1000 * time.Hour)
			continue
		}
		_, _ = txn.Call(saga, txn.Invoke[*rpgv1.Character](payOnce, &rpgv1.TradeRequest{
			Lhs: &rpgv1.TradeSide{CharacterId: payer, Currency: &rpgv1.Currency{Gold: int64(amount.GetNumberValue())}},
			Rhs: &rpgv1.TradeSide{CharacterId: KeyInPartition("b", 1)},
		}).WithoutCompensation()).Get()
	}
	return &rkcyv1.Empty{}, nil
})

// KeyInPartition returns a key with the prefix that belongs to the given one of two partitions.
func KeyInPartition(prefix string, partition int32) string {
	for i := 0; ; i++ {
		if key := fmt.Sprint(prefix, i); logrecord.PartitionFor([]byte(key), 2) == partition {
			return key
		}
	}
}

// charge takes funds from c2. No step of a saga that calls the function names that instance.
var charge = txn.NewFunction("test.Charge", func(tx txn.Tx, in *rpgv1.Funds) (*rpgv1.Funds, error) {
	return rpgv1.Characters(tx).DebitFunds("c2", in).Get()
})

// Year is how long the subscription saga waits and sleeps.
const Year = 365 * 24 * time.Hour

// Subscription returns a saga that charges c2 and c1, waits until the character "late" exists, and then sleeps.
func (w *SagaPlatform) Subscription() txn.Function {
	return txn.NewSaga("test.Subscribe", func(saga txn.Saga, in *rpgv1.Funds) (*rpgv1.Funds, error) {
		payer := "c1"
		if w.Changed.Load() {
			payer = "another"
			w.Ahead.Add(int64(10 * time.Second)) // skip the pause before the next replay
		}
		txn.Call(saga, txn.Invoke[*rpgv1.Funds](charge, in).WithoutCompensation())
		txn.Call(saga, rpgv1.CharacterDebitFunds(payer, in).CompensatedBy("CreditFunds"))
		if _, err := txn.Await(saga, rpgv1.CharacterRead("late"), Year, nil); err != nil {
			return nil, err
		}
		return in, saga.Sleep(Year)
	})
}

// Gift moves funds from c1 to c2 for good, and then sleeps for a year.
var Gift = txn.NewSaga("test.Gift", func(s txn.Saga, in *rpgv1.Funds) (*rpgv1.Funds, error) {
	rpgv1.Characters(s).DebitFunds("c1", in)
	txn.Call(s, rpgv1.CharacterCreditFunds("c2", in).WithoutCompensation())
	return in, s.Sleep(365 * 24 * time.Hour)
})
