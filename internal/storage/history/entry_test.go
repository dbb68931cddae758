package history

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestDelayDoesNotMakeTransactionSlow(t *testing.T) {
	id := txn.NewID()
	dueMs := id.Time().Add(5 * time.Minute).UnixMilli()
	delayed, _ := proto.Marshal(&rkcyv1.Transaction{EffectiveTimeMs: dueMs})
	response, _ := proto.Marshal(&rkcyv1.Response{TxnId: id[:], Txn: delayed, EndedMs: dueMs + 3000})
	var s scanner
	e, err := s.read(response)
	terms := s.terms
	if err != nil || e.took() != 3*time.Second || !slices.Equal(terms, []int64{idTerm(id), term(termSlow, "1s")}) {
		t.Errorf("it took %v, and has the terms %v (%v)", e.took(), terms, err)
	}
}
