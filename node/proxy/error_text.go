package proxy

import (
	"errors"
	"net"
	"strings"
	"syscall"
)

// errorText formats an error for operators, or returns "" for nil. It replaces package net's "raw-read tcp A->B: i/o
// timeout" with the peer and the cause.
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

var verbs = map[string]string{"read": "reading from", "raw-read": "reading from", "write": "writing to",
	"raw-write": "writing to"}

func socketCause(op *net.OpError) string {
	switch {
	case op.Timeout():
		return timedOut
	case errors.Is(op, net.ErrClosed):
		return "connection closed by this node"
	case errors.Is(op, syscall.ECONNRESET), errors.Is(op, syscall.EPIPE):
		return "connection closed by peer"
	}
	return op.Err.Error()
}
