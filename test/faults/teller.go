package faults

import (
	"fmt"
	"testing/fstest"

	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	tellerv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/teller/proto/teller/v1"
)

// teller implements the application of the scenarios with live queries.
type teller struct{}

func tellerApplication() node.Application {
	app := node.Application{
		Name: "teller", Concerns: []node.Concern{tellerv1.NewAccount(nil)}, Services: []node.Service{tellerv1.NewTeller(teller{})},
	}
	sql := "-- +goose Up\n"
	for _, m := range app.Mappings() {
		sql += pg.Schema(m)
	}
	app.Migrations = fstest.MapFS{"00001_tables.sql": &fstest.MapFile{Data: []byte(sql)}}
	return app
}

func (teller) Write(tx txn.Tx, in *tellerv1.Changes) (*emptypb.Empty, error) {
	for _, id := range in.GetDelete() {
		tellerv1.Accounts(tx).Delete(id)
	}
	for _, a := range in.GetPut() {
		tellerv1.Accounts(tx).Upsert(a, "balance", "stamp")
	}
	return &emptypb.Empty{}, nil
}

func (teller) Touch(tx txn.Tx, in *tellerv1.Account) (*tellerv1.Account, error) {
	a, err := tellerv1.Accounts(tx).Read(in.GetId()).Get()
	if err != nil {
		return nil, err
	}
	a.Stamp++
	return tellerv1.Accounts(tx).Update(a, "stamp").Get()
}

func (teller) Ask(tx txn.Tx, in *tellerv1.Question) (*tellerv1.Answer, error) {
	answer := &tellerv1.Answer{}
	for _, branch := range in.GetBranches() {
		finding, err := find(tx, in, branch)
		if err != nil {
			return nil, err
		}
		answer.Findings = append(answer.Findings, finding)
	}
	return answer, nil
}

// find answers a question for one branch.
func find(tx txn.Tx, in *tellerv1.Question, branch int32) (string, error) {
	accounts := tellerv1.Accounts(tx)
	switch in.GetKind() {
	case tellerv1.Question_SUM:
		all, err := accounts.ByBalance(branch).List()
		return statement(all...), err
	case tellerv1.Question_ONE:
		a, err := accounts.Read(in.GetId()).Get()
		return statement(a), err
	case tellerv1.Question_RANGE:
		ids, err := accounts.ByBalance(branch).AtLeast(in.GetLow()).Below(in.GetHigh()).Keys().Get()
		return fmt.Sprintf("%.5s", ids), err
	default:
		a, err := accounts.ByBalance(branch).Reverse().First()
		if a.GetBalance()%2 == 1 {
			return "", txn.Errorf(errcode.FailedPrecondition, "%s", statement(a))
		}
		return statement(a), err
	}
}

// statement describes accounts, and ends with their sum. It leaves out the padding of their ids.
func statement(accounts ...*tellerv1.Account) (text string) {
	var sum int64
	for _, a := range accounts {
		text += fmt.Sprintf("%.5s=%d@%d ", a.GetId(), a.GetBalance(), a.GetStamp())
		sum += a.GetBalance()
	}
	return fmt.Sprint(text, "sum=", sum)
}
