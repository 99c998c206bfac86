package http2conn

import "github.com/pyserve/pyserve/node/downstream/multiplex"

const (
	EndTimeout   = endTimeout
	WriteTimeout = multiplex.WriteTimeout
)
