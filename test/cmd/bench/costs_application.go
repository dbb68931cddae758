package main

import (
	"strconv"
	"testing/fstest"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	costsv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/costs/proto/costs/v1"
)

// leaderboard is the board of all scores.
const leaderboard = "world"

func costsApplication() node.Application {
	return node.Application{
		Name: appCosts,
		Concerns: []node.Concern{
			costsv1.NewCounter(counter{}), costsv1.NewInvoice(nil), costsv1.NewProduct(nil), costsv1.NewArticle(article{}),
			costsv1.NewScore(nil), costsv1.NewMember(nil), costsv1.NewNotice(nil),
		},
		Services:   []node.Service{costsv1.NewCosts(costsService{})},
		Migrations: fstest.MapFS{"00001_tables.sql": {Data: []byte("-- +goose Up\n" + costsv1.Tables)}},
	}
}

type counter struct{}

func (counter) Add(_ concern.Context, c *costsv1.Counter, in *costsv1.Number) (*costsv1.Counter, error) {
	c.Value += in.GetValue()
	return c, nil
}

type article struct{}

func (article) View(_ concern.Context, a *costsv1.Article, in *costsv1.Number) (*costsv1.Number, error) {
	a.Views += in.GetValue()
	return &costsv1.Number{Value: a.Views}, nil
}

// costsService implements costsv1.CostsHandler.
type costsService struct{}

func (costsService) Count(tx txn.Tx, in *costsv1.Key) (*costsv1.Counter, error) {
	return costsv1.Counters(tx).Add(in.GetId(), &costsv1.Number{Value: 1}).Get()
}

func (costsService) CountEach(s txn.Saga, in *costsv1.Range) (*costsv1.Number, error) {
	for i := range in.GetCount() {
		if _, err := costsv1.Counters(s).Add(strconv.FormatInt(in.GetFirst()+i, 10), &costsv1.Number{Value: 1}).Get(); err != nil {
			return nil, err
		}
	}
	return &costsv1.Number{Value: in.GetCount()}, nil
}

func (costsService) SumInvoices(tx txn.Tx, in *costsv1.Range) (*costsv1.Number, error) {
	sum := &costsv1.Number{}
	for i := range in.GetCount() {
		invoice, err := costsv1.Invoices(tx).Read(strconv.FormatInt(in.GetFirst()+i, 10)).Get()
		if err != nil {
			return nil, err
		}
		sum.Value += invoice.GetAmount()
	}
	costsv1.Counters(tx).Add("0", sum)
	return sum, nil
}

func (costsService) ViewArticle(tx txn.Tx, in *costsv1.Key) (*costsv1.Number, error) {
	return costsv1.Articles(tx).View(in.GetId(), &costsv1.Number{Value: 1}).Get()
}

func (costsService) SetScore(tx txn.Tx, in *costsv1.Score) (*costsv1.Number, error) {
	costsv1.Scores(tx).Update(in, "points", "games")
	return &costsv1.Number{}, nil
}

func (costsService) Ranking(tx txn.Tx, in *costsv1.Range) (*costsv1.ScoreList, error) {
	scores, err := costsv1.Scores(tx).Ranking(leaderboard).Limit(int(in.GetCount())).List()
	return &costsv1.ScoreList{Scores: scores}, err
}

func (costsService) ShowNotice(tx txn.Tx, in *costsv1.Key) (*costsv1.Notice, error) {
	return costsv1.Notices(tx).Read(in.GetId()).Get()
}
