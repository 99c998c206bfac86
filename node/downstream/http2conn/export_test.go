package http2conn

const (
	EndTimeout   = endTimeout
	WriteTimeout = writeTimeout
)
