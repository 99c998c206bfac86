package grpcweb

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
)

// gRPC status codes used by this package.
const (
	codeOK              = 0
	codeUnknown         = 2
	codeInvalidArgument = 3
	codeUnimplemented   = 12
	codeInternal        = 13
)

// connectCodes maps each gRPC code to its Connect name and the HTTP status of a unary call.
var connectCodes = [...]struct {
	name string
	http int
}{
	codeOK: {"", http.StatusOK},
	1:      {"canceled", 499}, codeUnknown: {"unknown", 500}, codeInvalidArgument: {"invalid_argument", 400},
	4: {"deadline_exceeded", 504},
	5: {"not_found", 404}, 6: {"already_exists", 409}, 7: {"permission_denied", 403}, 8: {"resource_exhausted", 429},
	9: {"failed_precondition", 400}, 10: {"aborted", 409}, 11: {"out_of_range", 400}, codeUnimplemented: {"unimplemented", 501},
	codeInternal: {"internal", 500}, 14: {"unavailable", 503}, 15: {"data_loss", 500}, 16: {"unauthenticated", 401},
}

// status is the gRPC status of a call.
type status struct {
	code    int
	message string // percent-encoded, as gRPC sends it
	details string // google.rpc.Status in base64
}

// read records a header or trailer if it is part of the status, and reports whether it did.
func (s *status) read(name string, value []byte) bool {
	switch name {
	case "grpc-status":
		code, err := strconv.ParseUint(string(value), 10, 31)
		if s.code = int(code); err != nil {
			s.code = codeUnknown
		}
	case "grpc-message":
		s.message = string(value)
	case "grpc-status-details-bin":
		s.details = string(value)
	default:
		return false
	}
	return true
}

// known returns the code, or codeUnknown if it is out of range.
func (s *status) known() int {
	if s.code < 0 || s.code >= len(connectCodes) {
		return codeUnknown
	}
	return s.code
}

// appendTrailer appends the status in gRPC-Web format: HTTP/1.1 header lines with lower-case names.
func (s *status) appendTrailer(out []byte) []byte {
	out = appendLine(out, "grpc-status", strconv.Itoa(s.code))
	if s.message != "" {
		out = appendLine(out, "grpc-message", s.message)
	}
	if s.details != "" {
		out = appendLine(out, "grpc-status-details-bin", s.details)
	}
	return out
}

// connectError is the JSON form of a Connect error.
type connectError struct {
	Code    string          `json:"code"`
	Message string          `json:"message,omitempty"`
	Details []connectDetail `json:"details,omitempty"`
}

type connectDetail struct {
	Type  string `json:"type"`
	Value string `json:"value"`
}

// connect converts the status to a Connect error.
func (s *status) connect() *connectError {
	return &connectError{Code: connectCodes[s.known()].name, Message: decodePercent(s.message), Details: readDetails(s.details)}
}

// marshal encodes one of this package's types as JSON, which cannot fail.
func marshal(value any) []byte {
	text, err := json.Marshal(value)
	if err != nil {
		panic(fmt.Sprintf("marshal %T: %v", value, err))
	}
	return text
}

// decodePercent decodes Grpc-Message. Invalid sequences are left unchanged, as the specification requires.
func decodePercent(text string) string {
	if !strings.Contains(text, "%") {
		return text
	}
	out := make([]byte, 0, len(text))
	for i := 0; i < len(text); i++ {
		if text[i] == '%' && i+2 < len(text) {
			if b, err := strconv.ParseUint(text[i+1:i+3], 16, 8); err == nil {
				out = append(out, byte(b))
				i += 2
				continue
			}
		}
		out = append(out, text[i])
	}
	return string(out)
}

// encodePercent encodes a string for Grpc-Message.
func encodePercent(text string) string {
	var out strings.Builder
	for _, b := range []byte(text) {
		if b < ' ' || b > '~' || b == '%' {
			fmt.Fprintf(&out, "%%%02X", b)
		} else {
			out.WriteByte(b)
		}
	}
	return out.String()
}

// readDetails returns the details of a base64-encoded google.rpc.Status; padding is optional. It stops at the
// first invalid detail.
func readDetails(text string) (details []connectDetail) {
	message, err := base64.RawStdEncoding.DecodeString(strings.TrimRight(text, "="))
	if err != nil {
		return nil
	}
	eachField(message, func(number protowire.Number, value []byte) {
		if number != 3 { // repeated google.protobuf.Any details
			return
		}
		var d connectDetail
		eachField(value, func(number protowire.Number, value []byte) {
			switch number {
			case 1:
				d.Type = string(value[strings.LastIndexByte(string(value), '/')+1:])
			case 2:
				d.Value = base64.RawStdEncoding.EncodeToString(value)
			}
		})
		details = append(details, d)
	})
	return details
}

// eachField calls use for each length-delimited field of message. It stops at the first invalid field.
func eachField(message []byte, use func(protowire.Number, []byte)) {
	for len(message) > 0 {
		number, kind, n := protowire.ConsumeTag(message)
		if n < 0 {
			return
		}
		message = message[n:]
		if kind == protowire.BytesType {
			value, n := protowire.ConsumeBytes(message)
			if n < 0 {
				return
			}
			use(number, value)
			message = message[n:]
			continue
		}
		if n = protowire.ConsumeFieldValue(number, kind, message); n < 0 {
			return
		}
		message = message[n:]
	}
}
