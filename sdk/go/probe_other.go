//go:build !unix

package galoo

import "net"

// Without a non-blocking read, only the goroutines of an http.Transport notice that an idle connection was closed.
const canProbe = false

func hasInput(net.Conn) bool { return true }
