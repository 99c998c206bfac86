package http1conn

const (
	WriteTimeout      = writeTimeout
	InitialBufferSize = initialBufferSize
)
