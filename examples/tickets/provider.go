package main

import (
	"context"
	"sync"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Provider stands in for a payment provider. It accepts every card except "stolen", and moves no money.
type Provider struct{ canceled sync.Map }

// Charge returns the id of the payment. It returns the same id if it is repeated with the same key.
func (p *Provider) Charge(_ context.Context, key, card string, _ int64) (string, error) {
	if _, canceled := p.canceled.Load(key); canceled || card == "stolen" {
		return "", txn.Errorf(errcode.FailedPrecondition, "the card was declined")
	}
	return "payment-" + key, nil
}

// Cancel refunds the payment with the given key, if there is one, and rejects it if it arrives later.
func (p *Provider) Cancel(_ context.Context, key string) error {
	p.canceled.Store(key, true)
	return nil
}
