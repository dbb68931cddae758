package admin

import (
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// catalog resolves the names in requests against the published configuration.
type catalog struct{ router *topology.Router }

// concern returns the published configuration of a Concern.
func (c catalog) concern(name string) (*rkcyv1.ConcernConfig, error) {
	p := c.router.Config()
	var known []string
	for _, k := range p.GetConcerns() {
		if k.GetName() == name {
			return k, nil
		}
		known = append(known, k.GetName())
	}
	return nil, txn.Errorf(errcode.InvalidArgument, "platform %s has no Concern %q%s; available Concerns: %s",
		p.GetName(), name, suggest.Hint(name, known), strings.Join(known, ", ")).
		With(errdetail.Concern, name)
}

// checkConcern returns an error if name is neither empty nor a published Concern.
func (c catalog) checkConcern(name string) error {
	if name == "" {
		return nil
	}
	_, err := c.concern(name)
	return err
}

// checkInstance returns an error if the Concern is not published or the key is invalid.
func (c catalog) checkInstance(concern, key string) error {
	if _, err := c.concern(concern); err != nil {
		return err
	}
	if err := txnlimit.CheckKey(key); err != nil {
		return txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	return nil
}

// checkScope returns an error if the scope of a pause does not exist in the published
// configuration.
func (c catalog) checkScope(scope *rkcyv1.PauseScope) error {
	p := c.router.Config()
	if t := scope.GetTarget(); t != "" {
		var known []string
		for _, k := range p.GetConcerns() {
			known = append(known, topology.Readers(p, k)...)
		}
		slices.Sort(known)
		if known = slices.Compact(known); !slices.Contains(known, t) {
			return txn.Errorf(errcode.InvalidArgument,
				"platform %s has no storage target or change handler %q%s; available: %s", p.GetName(), t,
				suggest.Hint(t, known), strings.Join(known, ", "))
		}
		return nil
	}
	if name := scope.GetSchedule(); name != "" {
		return checkNamed(p.GetName(), "schedule", p.GetSchedules(), name)
	}
	if name := scope.GetSource(); name != "" {
		return checkNamed(p.GetName(), "source", p.GetSources(), name)
	}
	k, err := c.concern(scope.GetConcern())
	if err != nil {
		return err
	}
	if n := scope.GetPartition(); n >= k.GetPartitions() {
		return txn.Errorf(errcode.InvalidArgument, "Concern %s has no partition %d; its partitions are 0 to %d",
			k.GetName(), n, k.GetPartitions()-1)
	}
	return nil
}

// checkNamed returns an error if no element of list has the given name.
func checkNamed[M interface{ GetName() string }](platform, kind string, list []M, name string) error {
	var known []string
	for _, c := range list {
		known = append(known, c.GetName())
	}
	if slices.Contains(known, name) {
		return nil
	}
	return txn.Errorf(errcode.InvalidArgument, "platform %s has no %s %q%s", platform, kind, name, suggest.Hint(name, known))
}

// watched returns the partitions to read for a watch request, based on the topic kinds that it
// selects. It includes a retired generation's topic if existing has its partition count.
func (c catalog) watched(in *adminv1.WatchRecordsRequest, existing map[string]int) []logrecord.TopicPartition {
	var tps []logrecord.TopicPartition
	add := func(kind topology.Kind, topic string, partitions int32) {
		if len(in.GetKinds()) > 0 && !slices.Contains(in.GetKinds(), string(kind)) {
			return
		}
		tps = append(tps, logrecord.Partitions(topic, partitions)...)
	}
	p, names := c.router.Config(), c.router.Names()
	for _, k := range p.GetConcerns() {
		for _, kind := range topology.GenerationKinds() {
			add(kind, names.Of(k.GetName(), kind, k.GetGeneration()), k.GetPartitions())
			for _, r := range k.GetRetired() {
				if topic := names.Of(k.GetName(), kind, r.GetGeneration()); existing[topic] > 0 {
					add(kind, topic, r.GetPartitions())
				}
			}
		}
		add(topology.KindDeadLetter, names.DeadLetterTopic(k.GetName()), 1)
	}
	add(topology.KindResponse, names.ResponseTopic(), 1)
	return tps
}

// processPartition returns the process partition in which a transaction holds a lock or is waiting.
func (c catalog) processPartition(at *adminv1.WaitingTransaction) logrecord.TopicPartition {
	return logrecord.TopicPartition{Topic: c.router.Names().ProcessTopic(at.GetConcern()), Partition: at.GetPartition()}
}
