package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"runtime/pprof"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/processor"
)

// Each measured component runs in a child process, so that its memory and allocations can be
// measured separately. The parent sends requests as JSON lines on the child's standard input, and
// reads the replies from its standard output. A child exits when its standard input is closed, so
// none outlives the benchmark.

// request is a command to a child.
type request struct {
	Op   string `json:"op"`
	File string `json:"file,omitempty"`
}

// Values of request.Op.
const (
	opUsage    = "usage"     // reply with the child's resource usage
	opCPUStart = "cpu-start" // write a CPU profile to File until opCPUStop
	opCPUStop  = "cpu-stop"
	opMemory   = "memory" // write the profile of allocations so far to File
)

// reply is a child's response to a request. A child also sends one unsolicited reply at startup, to
// signal that it is ready.
type reply struct {
	Error string          `json:"error,omitempty"`
	Usage *usage          `json:"usage,omitempty"`
	Ready json.RawMessage `json:"ready,omitempty"`
}

// usage is a child's resource use since it started.
type usage struct {
	AllocBytes   uint64        `json:"alloc_bytes"`
	AllocObjects uint64        `json:"alloc_objects"`
	RSSBytes     uint64        `json:"rss_bytes"`
	CPU          time.Duration `json:"cpu_ns"`
	// Processor is set only for nodes.
	Processor processor.Status `json:"processor"`
}

// serveChild is the main loop of a child process. It sends the initial reply, and then handles the
// parent's requests until its input is closed. addUsage, which can be nil, adds what only a node knows.
func serveChild(in io.Reader, out io.Writer, ready any, addUsage func(*usage)) error {
	enc := json.NewEncoder(out)
	raw, err := json.Marshal(ready)
	if err != nil {
		return err
	}
	if err := enc.Encode(reply{Ready: raw}); err != nil {
		return err
	}
	lines := bufio.NewScanner(in)
	for lines.Scan() {
		var q request
		if err := json.Unmarshal(lines.Bytes(), &q); err != nil {
			return err
		}
		var r reply
		if err := answer(q, &r, addUsage); err != nil {
			r.Error = err.Error()
		}
		if err := enc.Encode(r); err != nil {
			return err
		}
	}
	return lines.Err()
}

func answer(q request, r *reply, addUsage func(*usage)) error {
	switch q.Op {
	case opUsage:
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		u := &usage{AllocBytes: m.TotalAlloc, AllocObjects: m.Mallocs}
		if err := u.readProcess(); err != nil {
			return err
		}
		if addUsage != nil {
			addUsage(u)
		}
		r.Usage = u
		return nil
	case opCPUStart:
		f, err := os.Create(q.File)
		if err != nil {
			return err
		}
		return pprof.StartCPUProfile(f) // the file stays open until the process exits
	case opCPUStop:
		pprof.StopCPUProfile()
		return nil
	case opMemory:
		runtime.GC() // the profile covers allocations up to the last collection
		f, err := os.Create(q.File)
		if err != nil {
			return err
		}
		return errors.Join(pprof.Lookup("allocs").WriteTo(f, 0), f.Close())
	default:
		return fmt.Errorf("unknown operation %q", q.Op)
	}
}

// child is the parent's handle to a child process.
type child struct {
	name string
	cmd  *exec.Cmd
	in   io.WriteCloser

	mu  sync.Mutex
	out *json.Decoder
}

// startChild runs this program as a child process of the given kind. It waits for the child's first
// reply, and decodes the reply's Ready field into the value that ready points to.
func startChild(kind string, cfg, ready any) (*child, error) {
	exe, err := os.Executable()
	if err != nil {
		return nil, err
	}
	raw, err := json.Marshal(cfg)
	if err != nil {
		return nil, err
	}
	c := &child{name: kind, cmd: exec.Command(exe, kind, string(raw))}
	c.cmd.Stderr = os.Stderr
	c.in, err = c.cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := c.cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := c.cmd.Start(); err != nil {
		return nil, fmt.Errorf("%s: %w", kind, err)
	}
	c.out = json.NewDecoder(out)
	var first reply
	if err := c.out.Decode(&first); err != nil {
		return nil, fmt.Errorf("%s did not become ready: %w", kind, errors.Join(err, c.stop()))
	}
	if ready != nil {
		if err := json.Unmarshal(first.Ready, ready); err != nil {
			return nil, errors.Join(err, c.stop())
		}
	}
	return c, nil
}

func (c *child) ask(q request) (reply, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var r reply
	raw, err := json.Marshal(q)
	if err == nil {
		_, err = c.in.Write(append(raw, '\n'))
	}
	if err == nil {
		err = c.out.Decode(&r)
	}
	if err == nil && r.Error != "" {
		err = errors.New(r.Error)
	}
	if err != nil {
		return r, fmt.Errorf("%s: %s: %w", c.name, q.Op, err)
	}
	return r, nil
}

func (c *child) usage() (usage, error) {
	r, err := c.ask(request{Op: opUsage})
	if err != nil {
		return usage{}, err
	}
	return *r.Usage, nil
}

// kill sends SIGKILL to the child and waits for it to exit.
func (c *child) kill() error {
	err := c.cmd.Process.Kill()
	_ = c.cmd.Wait() // the error only reports the kill
	return err
}

// stop asks the child to shut down gracefully, and kills it if it is still running after 30 s.
func (c *child) stop() error {
	err := c.in.Close()
	late := time.AfterFunc(30*time.Second, func() { _ = c.cmd.Process.Kill() })
	defer late.Stop()
	if waitErr := c.cmd.Wait(); waitErr != nil {
		err = errors.Join(err, fmt.Errorf("%s: %w", c.name, waitErr))
	}
	return err
}
