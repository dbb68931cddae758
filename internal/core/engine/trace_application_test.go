package engine_test

import (
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/typepb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// traceCharacter is the instance type of the traces. EnumValue happens to have the necessary fields:
// Name is the key, Number is the character's gold, and the name of the first option is its banker.
type traceCharacter = typepb.EnumValue

// traceReceipt is the response of the functions. It lists the characters that they have changed.
type traceReceipt = typepb.Enum

const traceConcern = "character"

func newTraceCharacter() *traceCharacter { return &traceCharacter{} }

// traceDefinition returns a Concern with the commands Credit and Debit, which fail if the balance would
// become negative.
func traceDefinition() rkcyimpl.Concern {
	newCharacter := func() proto.Message { return newTraceCharacter() }
	command := func(name string, sign int32) rkcyimpl.Command {
		return rkcyimpl.Command{
			Name: name, NewPayload: func() proto.Message { return &wrapperspb.Int32Value{} }, NewResult: newCharacter,
			Run: func(_ concern.Context, instance, payload proto.Message) (proto.Message, error) {
				character := instance.(*traceCharacter)
				character.Number += sign * payload.(*wrapperspb.Int32Value).GetValue()
				if character.GetNumber() < 0 {
					return nil, txn.Errorf(errcode.FailedPrecondition, "%s does not have enough gold", character.GetName())
				}
				return character, nil
			},
		}
	}
	return rkcyimpl.Concern{
		Name: traceConcern, New: newCharacter, KeyOf: func(m proto.Message) string { return m.(*traceCharacter).GetName() },
		Commands: []rkcyimpl.Command{command("Credit", 1), command("Debit", -1)},
	}
}

func traceRead(key string) txn.TypedStep[*traceCharacter] {
	return rkcyimpl.NewStep(traceConcern, key, txn.CommandRead, rkcyv1.Access_ACCESS_READ, &rkcyv1.Empty{}, newTraceCharacter)
}

// traceRequest holds the arguments of a "submit" command.
type traceRequest struct{ *structpb.Struct }

func (r traceRequest) text(name string) string { return r.GetFields()[name].GetStringValue() }

func (r traceRequest) step(key, command, compensation string) txn.TypedStep[*traceCharacter] {
	gold := wrapperspb.Int32(int32(r.GetFields()["gold"].GetNumberValue()))
	return rkcyimpl.NewStep(traceConcern, key, command, rkcyv1.Access_ACCESS_WRITE, gold, newTraceCharacter).CompensatedBy(compensation)
}

func (r traceRequest) debit(tx txn.Tx) txn.Future[*traceCharacter] {
	return txn.Call(tx, r.step(r.text("from"), "Debit", "Credit"))
}

func (r traceRequest) credit(tx txn.Tx, key string) txn.Future[*traceCharacter] {
	return txn.Call(tx, r.step(key, "Credit", "Debit"))
}

func traceReceiptOf(futures ...txn.Future[*traceCharacter]) (*traceReceipt, error) {
	receipt := &traceReceipt{}
	for _, f := range futures {
		character, err := f.Get()
		if err != nil {
			return nil, err
		}
		receipt.Enumvalue = append(receipt.Enumvalue, character)
	}
	return receipt, nil
}

// traceFunctions returns the functions that testdata/traces/README.md describes.
func traceFunctions() []txn.Function {
	return []txn.Function{
		txn.NewFunction("Trade", func(tx txn.Tx, in *structpb.Struct) (*traceReceipt, error) {
			r := traceRequest{in}
			return traceReceiptOf(r.debit(tx), r.credit(tx, r.text("to")))
		}),
		txn.NewFunction("DebitFirst", func(tx txn.Tx, in *structpb.Struct) (*traceReceipt, error) {
			r := traceRequest{in}
			debit := r.debit(tx)
			if _, err := debit.Get(); err != nil {
				return nil, err
			}
			return traceReceiptOf(debit, r.credit(tx, r.text("to")))
		}),
		txn.NewFunction("PayBanker", func(tx txn.Tx, in *structpb.Struct) (*traceReceipt, error) {
			r := traceRequest{in}
			debit := r.debit(tx)
			recipient, err := txn.Call(tx, traceRead(r.text("to"))).Get()
			if err != nil {
				return nil, err
			}
			return traceReceiptOf(debit, r.credit(tx, recipient.GetOptions()[0].GetName()))
		}),
		txn.NewSaga("Match", func(s txn.Saga, in *structpb.Struct) (*traceReceipt, error) {
			r := traceRequest{in}
			debit := r.debit(s)
			goal := int32(r.GetFields()["goal"].GetNumberValue())
			if _, err := txn.Await(s, traceRead(r.text("to")), time.Hour,
				func(c *traceCharacter) bool { return c.GetNumber() >= goal }); err != nil {
				return nil, err
			}
			return traceReceiptOf(debit, r.credit(s, r.text("to")))
		}),
	}
}
