//go:build unix

package galoo

import (
	"net"
	"syscall"
)

const canProbe = true

// hasInput reports whether a read of a TCP connection would return at once, with bytes or with an error.
func hasInput(connection net.Conn) bool {
	raw, err := connection.(syscall.Conn).SyscallConn()
	if err != nil {
		return true
	}
	var peekErr error
	err = raw.Control(func(descriptor uintptr) {
		// Go's sockets are non-blocking, so this call cannot wait or be interrupted.
		_, _, peekErr = syscall.Recvfrom(int(descriptor), make([]byte, 1), syscall.MSG_PEEK)
	})
	return err != nil || peekErr != syscall.EAGAIN
}
