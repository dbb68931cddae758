package engine_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/typepb"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// TestTraces runs the traces in testdata/traces, whose README.md describes the commands and the
// output. The flag -rewrite replaces the expected output with the actual output.
func TestTraces(t *testing.T) {
	datadriven.Walk(t, "testdata/traces", func(t *testing.T, path string) {
		if !strings.HasSuffix(path, ".txt") {
			return
		}
		c := newTraceCluster(t)
		commands := map[string]func(*datadriven.TestData){
			"cluster": c.start, "submit": c.submit, "step": c.step, "checkpoint": c.checkpoint, "crash": c.crash,
			"takeover": c.takeover, "wait": c.wait,
		}
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			command := commands[d.Cmd]
			if command == nil {
				d.Fatalf(t, "unknown command %q; see README.md", d.Cmd)
			}
			c.out.Reset()
			command(d)
			return c.out.String()
		})
	})
}

// start runs the command "cluster".
func (c *traceCluster) start(d *datadriven.TestData) {
	c.sequenceNumbers, c.calls = d.HasArg("sequence-numbers"), d.HasArg("calls")
	for line := range strings.Lines(d.Input) {
		name, args, err := datadriven.ParseLine(line)
		c.check(err)
		partition := c.partition(name)
		for _, arg := range args {
			switch value := arg.Vals[0]; arg.Key {
			case "owner":
				c.adopt(c.worker(value), partition)
				c.printf("%s owns p%d", value, partition)
			case "key":
				c.routes[txnstate.CoordinatorKey(value)] = partition
			default:
				gold, err := strconv.ParseInt(value, 10, 32)
				c.check(err)
				c.routes[arg.Key] = partition
				character := &traceCharacter{Name: arg.Key, Number: int32(gold)}
				for _, banker := range arg.Vals[1:] {
					character.Options = append(character.Options, &typepb.Option{Name: banker})
				}
				c.rows[arg.Key] = &rkcyv1.Instance{Value: c.marshal(character), Version: 1}
			}
		}
	}
}

// submit runs the command "submit". It does the work of an edge.
func (c *traceCluster) submit(d *datadriven.TestData) {
	var id txn.ID
	copy(id[:], d.CmdArgs[0].Key) // txnName reads it back
	c.now = c.now.Add(time.Millisecond)
	call, request := c.buildRequest(d)
	t, err := txnstate.NewTransaction(id, call, c.now, c.now.Add(time.Minute))
	c.check(err)
	t.ReplyTo = &rkcyv1.ReplyTo{}
	c.reads[id] = call.Function == ""

	var key, from string
	if d.MaybeScanArgs(c.t, "key", &key) {
		t.Idempotency = &rkcyv1.Idempotency{Key: key, Fingerprint: []byte(request)}
	} else {
		d.MaybeScanArgs(c.t, "from", &from)
		d.MaybeScanArgs(c.t, "near", &from)
	}
	visit := txnstate.FirstVisit(t, from, c)
	_, routingKey := txnstate.Destination(visit, c)
	topic, partition, err := c.Route(traceConcern, routingKey)
	c.check(err)
	if visit.GetCheckIdempotency() {
		t.Idempotency.Coordinator = &rkcyv1.Participant{Topic: topic, Partition: partition}
	}

	c.requests[partition]++
	r := c.append(logrecord.Record{
		Topic: topic, Partition: partition, Key: []byte(routingKey), Writer: traceEdge, Sequence: c.requests[partition],
		Value: c.marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: visit}}),
	})
	c.printf("append p%d@%d: %s", r.Partition, r.Offset, c.describeMessage(r))
}

// buildRequest returns the call of a "submit" command, and a text that identifies the request.
func (c *traceCluster) buildRequest(d *datadriven.TestData) (call txn.Step, request string) {
	var from, to string
	if d.MaybeScanArgs(c.t, "read", &from) {
		return traceRead(from).Step, "read " + from
	}
	f := c.functions.Find(d.CmdArgs[1].Key)
	if f == nil {
		d.Fatalf(c.t, "unknown function %q; see README.md", d.CmdArgs[1].Key)
	}
	var gold, goal int
	d.ScanArgs(c.t, "from", &from)
	d.ScanArgs(c.t, "to", &to)
	d.ScanArgs(c.t, "gold", &gold)
	d.MaybeScanArgs(c.t, "goal", &goal)
	in, err := structpb.NewStruct(map[string]any{"from": from, "to": to, "gold": gold, "goal": goal})
	c.check(err)
	return txn.Invoke[*traceReceipt](*f, in).Step, fmt.Sprintf("%s %s %s %d", f.Name, from, to, gold)
}

// wait runs the command "wait".
func (c *traceCluster) wait(d *datadriven.TestData) {
	duration, err := time.ParseDuration(d.CmdArgs[0].Key)
	c.check(err)
	c.now = c.now.Add(duration)
	c.printf("%s passes", d.CmdArgs[0].Key)
}

// step runs the command "step".
func (c *traceCluster) step(d *datadriven.TestData) {
	w := c.worker(d.CmdArgs[0].Key)
	var crash string
	if d.MaybeScanArgs(c.t, "crash", &crash) && crash != "before-commit" && crash != "after-commit" {
		d.Fatalf(c.t, "crash=%s: want before-commit or after-commit", crash)
	}
	c.consume(w)
	b, err := w.engine.Ready(false)
	c.check(err)
	if crash != "before-commit" {
		c.commit(w, b)
	}
	if crash != "" {
		c.crash(d)
		return
	}
	c.deliver(w, b)
}

// checkpoint runs the command "checkpoint".
func (c *traceCluster) checkpoint(d *datadriven.TestData) {
	w := c.worker(d.CmdArgs[0].Key)
	b, err := w.engine.Ready(true)
	c.check(err)
	c.commit(w, b)
	c.printf("append to the state topic:")
	c.printRecords(b.StateRecords)
	c.deliver(w, b)
}

// crash runs the command "crash".
func (c *traceCluster) crash(d *datadriven.TestData) {
	w := c.worker(d.CmdArgs[0].Key)
	w.engine = nil
	c.printf("%s crashes", w.name)
}

// takeover runs the command "takeover".
func (c *traceCluster) takeover(d *datadriven.TestData) {
	if len(d.CmdArgs) != 2 {
		d.Fatalf(c.t, "want a worker and a partition, as in \"takeover w3 p0\"")
	}
	w := c.worker(d.CmdArgs[0].Key)
	first := c.adopt(w, c.partition(d.CmdArgs[1].Key))
	waiting := w.engine.Waiting()
	c.printf("begin epoch %d at %s@%d", first.Epoch, d.CmdArgs[1].Key, first.Next)
	c.printf("%s now has locks=%d waiters=%d", w.name, waiting.Locks, waiting.Waiters)
}

// partition parses the name of a partition, such as "p0".
func (c *traceCluster) partition(name string) (partition int32) {
	if _, err := fmt.Sscanf(name, "p%d", &partition); err != nil {
		c.t.Fatalf("%q is not a partition such as p0: %v", name, err)
	}
	return partition
}
