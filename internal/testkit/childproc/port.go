package childproc

import (
	"errors"
	"runtime"
	"syscall"
	"testing"
)

// ReservePort returns a loopback port for a server in another process. On Linux, nobody else gets the port until the
// test ends, even while that server is down: it stays bound without listening, so connections are refused, and a server
// that sets SO_REUSEADDR can listen on it. Other systems do not allow that, so there the port is merely unused.
func ReservePort(t testing.TB) int {
	t.Helper()
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	if err != nil {
		t.Fatal(err)
	}
	syscall.CloseOnExec(fd)
	release := func() { _ = syscall.Close(fd) }
	if runtime.GOOS == "linux" {
		t.Cleanup(release)
	} else {
		defer release()
	}
	err = errors.Join(syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1),
		syscall.Bind(fd, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}))
	name, nameErr := syscall.Getsockname(fd)
	bound, ok := name.(*syscall.SockaddrInet4)
	if err != nil || !ok {
		t.Fatal(err, nameErr)
	}
	return bound.Port
}
