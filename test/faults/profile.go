package faults

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"runtime/pprof"
	"syscall"
)

// profileRate is the heap sampling interval in bytes. It is short, to reveal small leaks.
const profileRate = 8 << 10

// profileHeap starts a goroutine that writes a heap profile to dir on each SIGUSR1, until ctx is
// done.
func profileHeap(ctx context.Context, dir string) {
	wanted := make(chan os.Signal, 1)
	signal.Notify(wanted, syscall.SIGUSR1)
	go func() {
		defer signal.Stop(wanted)
		for n := 1; ; n++ {
			select {
			case <-ctx.Done():
				return
			case <-wanted:
			}
			if err := writeHeap(profileFile(dir, os.Getpid(), n)); err != nil {
				slog.Error("no profile", "error", err)
			}
		}
	}()
}

func profileFile(dir string, pid, n int) string {
	return filepath.Join(dir, fmt.Sprintf("heap-%d-%d.pprof", pid, n))
}

// writeHeap writes a heap profile to file atomically.
func writeHeap(file string) error {
	f, err := os.Create(file + ".part")
	if err != nil {
		return err
	}
	runtime.GC()
	err = pprof.Lookup("heap").WriteTo(f, 0)
	if closed := f.Close(); err == nil {
		err = closed
	}
	if err != nil {
		return err
	}
	return os.Rename(file+".part", file)
}
