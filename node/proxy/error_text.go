package proxy

import (
	"errors"
	"net"
	"strings"
	"syscall"
)

// errorText describes an error for operators. Package net names its functions, as in "raw-read tcp A->B: i/o timeout"; this text names the peer and the cause.
// It is empty for nil.
func errorText(err error) string {
	if err == nil {
		return ""
	}
	text := err.Error()
	var op *net.OpError
	if errors.As(err, &op) && op.Addr != nil {
		if verb := verbs[op.Op]; verb != "" {
			text = strings.Replace(text, op.Error(), verb+" "+op.Addr.String()+": "+socketCause(op), 1)
		}
	}
	return strings.ReplaceAll(text, "i/o timeout", timedOut)
}

const timedOut = "timed out"

var verbs = map[string]string{"read": "reading from", "raw-read": "reading from", "write": "writing to", "raw-write": "writing to"}

func socketCause(op *net.OpError) string {
	switch {
	case op.Timeout():
		return timedOut
	case errors.Is(op, net.ErrClosed):
		return "this node has closed the connection"
	case errors.Is(op, syscall.ECONNRESET), errors.Is(op, syscall.EPIPE):
		return "the other side has closed the connection"
	}
	return op.Err.Error()
}
