package meter

import (
	"fmt"
	"math/rand/v2"

	rpgedge "github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	rpglogic "github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

const (
	// characters is the number of characters that the warm-up caches.
	characters = 1000
	// characterOwner is the end user who owns all characters, in the workloads that have one.
	characterOwner = "ann"
)

// hotTrades returns trades whose sides both follow a Zipf distribution.
func hotTrades() *Workload { return hotTradesBy("") }

// userTrades returns hot trades by an end user, which are subject to the write rule.
func userTrades() *Workload { return hotTradesBy(characterOwner) }

// loneTrades returns hot trades that each pay for a whole batch.
func loneTrades() *Workload {
	w := hotTrades()
	w.WarmUp = warmUpBatches * w.BatchSize
	w.Measured = 512
	w.BatchSize = 1
	return w
}

// tunneledTrades returns hot trades from the edge of another process.
func tunneledTrades() *Workload {
	w := hotTrades()
	w.Tunnel = true
	return w
}

func hotTradesBy(user string) *Workload {
	zipf := rand.NewZipf(newRandom(), 1.5, 1, characters-1)
	cached := 0
	w := rpg(user)
	w.Next = func() Request {
		if cached < characters {
			cached += 2
			return Request{Step: trade(cached-2, cached-1), User: user}
		}
		from, to := zipf.Uint64(), zipf.Uint64()
		for to == from {
			to = zipf.Uint64()
		}
		return Request{Step: trade(int(from), int(to)), User: user}
	}
	return w
}

// spanningTrades returns trades between characters of two workers. The trades of a batch have no character in common,
// because conflicts would make the count depend on how often transactions wait and restart.
func spanningTrades() *Workload {
	const workers = 2
	var owned [workers][]int
	for n := range characters {
		worker := workerOf(partitionOf(characterKey(n)), workers)
		owned[worker] = append(owned[worker], n)
	}
	made := 0
	w := rpg("")
	w.Workers = workers
	w.Measured = 8
	w.Next = func() Request {
		made++
		from, to := owned[made%2], owned[1-made%2] // the workers take turns in having the first side
		return Request{Step: trade(from[made%len(from)], to[made%len(to)])}
	}
	return w
}

// coldTrades returns trades between characters that have never been used.
func coldTrades() *Workload {
	// The rows are encoded with their requests, because that is the database's work, and must not be measured.
	rows := map[string][]byte{}
	w := rpg("")
	w.Misses = 2
	w.Stored = func(_, key string) []byte { return rows[key] }
	w.Next = func() Request {
		from, to := len(rows), len(rows)+1
		for _, key := range []string{characterKey(from), characterKey(to)} {
			rows[key] = encode(character(key, ""))
		}
		return Request{Step: trade(from, to)}
	}
	return w
}

// updates returns an end user's changes of one field. The step is the one that is generated for a method with the
// option crud = UPDATE.
func updates() *Workload {
	made := 0
	w := rpg(characterOwner)
	w.Next = func() Request {
		made++
		renamed := &rpgv1.Character{Id: characterKey(made % characters), Fullname: fmt.Sprint("Trader ", made)}
		return Request{Step: rpgv1.CharacterUpdate(renamed, "fullname").AsCaller().Step, User: characterOwner}
	}
	return w
}

// rpg returns the rpg example without requests. Every character exists, and has the given owner.
func rpg(owner string) *Workload {
	return &Workload{
		Concerns:  []rkcyimpl.Concern{rpgv1.NewCharacter(rpglogic.Character{})},
		Functions: rpgedge.Functions(),
		Stored:    func(_, key string) []byte { return encode(character(key, owner)) },
		BatchSize: 128,
	}
}

func characterKey(n int) string { return fmt.Sprintf("c%06d", n) }

func character(key, owner string) *rpgv1.Character {
	return &rpgv1.Character{
		Id: key, PlayerId: "p" + key, Fullname: "Trader " + key, Active: true, Owner: owner,
		Currency: &rpgv1.Currency{Gold: 1 << 40, Faction_0: 1 << 40},
	}
}

func trade(from, to int) txn.Step {
	return rpgv1.RpgServiceTrade(&rpgv1.TradeRequest{
		Lhs: &rpgv1.TradeSide{CharacterId: characterKey(from), Currency: &rpgv1.Currency{Gold: 5}},
		Rhs: &rpgv1.TradeSide{CharacterId: characterKey(to), Currency: &rpgv1.Currency{Faction_0: 3}},
	}).Step
}
