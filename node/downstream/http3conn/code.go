package http3conn

import "github.com/quic-go/quic-go"

// Error codes (RFC 9114 section 8.1, RFC 9204 section 6).
const (
	codeNoError              = 0x100
	codeInternalError        = 0x102
	codeStreamCreationError  = 0x103
	codeClosedCriticalStream = 0x104
	codeFrameUnexpected      = 0x105
	codeFrameError           = 0x106
	codeExcessiveLoad        = 0x107
	codeIDError              = 0x108
	codeSettingsError        = 0x109
	codeMissingSettings      = 0x10a
	codeRequestRejected      = 0x10b
	codeRequestCancelled     = 0x10c
	codeRequestIncomplete    = 0x10d
	codeMessageError         = 0x10e
	codeDecompressionFailed  = 0x200
	codeEncoderStreamError   = 0x201
	codeDecoderStreamError   = 0x202
)

// connError is a connection error. Its code and reason are sent to the client.
type connError struct {
	code   quic.ApplicationErrorCode
	reason string
}

func (e *connError) Error() string { return e.reason }
