// Package parentdeath starts child processes that do not outlive this process, even if it is killed.
package parentdeath

import (
	"errors"
	"fmt"
	"os/exec"
	"strconv"
	"syscall"
)

// Start starts a command that gets a signal if this process dies. Call release once the command has exited.
//
// cmd.SysProcAttr must not be nil. Linux sends the signal when the calling thread exits, so the caller must hold
// [runtime.LockOSThread] for as long as the command runs.
func Start(cmd *exec.Cmd, signal syscall.Signal) (release func(), _ error) {
	if askKernel(cmd.SysProcAttr, signal) {
		return func() {}, cmd.Start()
	}
	return startWatched(cmd, signal)
}

// startWatched starts a command, and a shell that sends it the signal when a pipe from this process breaks.
func startWatched(cmd *exec.Cmd, signal syscall.Signal) (release func(), _ error) {
	// The shell starts first, so that its failure leaves no command to stop. A second line releases it.
	const script = `read -r pid && { read -r line || kill "-$0" "$pid"; }`
	shell := exec.Command("/bin/sh", "-c", script, strconv.Itoa(int(signal)))
	shell.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // it must survive the terminal's signals
	pipe, err := shell.StdinPipe()
	if err != nil {
		return nil, err
	}
	if err := shell.Start(); err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		err = errors.Join(err, pipe.Close())
		_ = shell.Wait() // it fails to read a process ID
		return nil, err
	}
	// Writes fail only if someone has killed the shell, which is no reason to stop the command.
	_, _ = fmt.Fprintln(pipe, cmd.Process.Pid)
	return func() {
		_, _ = fmt.Fprintln(pipe)
		_ = shell.Wait()
	}, nil
}
