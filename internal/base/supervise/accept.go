package supervise

import (
	"errors"
	"net"
	"syscall"
	"time"
)

// Accept is like l.Accept, but waits while the process is out of open files, as the servers of net/http and gRPC do. A
// loop that ended at that error would leave its port dead after the files have been released.
func Accept(l net.Listener) (net.Conn, error) {
	backoff := Backoff{Min: 5 * time.Millisecond, Max: time.Second}
	for {
		conn, err := l.Accept()
		if errno, ok := errors.AsType[syscall.Errno](err); !ok || !errno.Temporary() {
			return conn, err
		}
		time.Sleep(backoff.Next())
	}
}
