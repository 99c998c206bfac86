package http1

// Reason is the cause of a parse error. Reasons are numbered from 1 to [NumReasons]-1, so they can index an
// array of counters. The zero value is not an error.
type Reason uint8

const (
	none Reason = iota

	// Syntax errors in the head.

	BareCR           // a CR that is not followed by LF (RFC 9112 section 2.2)
	BareLF           // a line that ends in LF alone
	EmptyLines       // more than two empty lines before the message
	HeadTooLong      // the head is longer than MaxHead
	TooManyFields    // more than MaxFields headers
	NoColon          // a header line without a colon
	SpaceBeforeColon // whitespace between name and colon (RFC 9112 section 5.1)
	ObsFold          // a line that begins with whitespace (RFC 9112 section 5.2)
	EmptyName        // a header without a name
	BadName          // a header name that is not a token
	ControlInValue   // a control character in a header value (RFC 9110 section 5.5)

	// Request line errors.

	TLSHandshake       // the client speaks TLS
	ProxyHeader        // an unexpected PROXY protocol header
	HTTP2Preface       // the client speaks HTTP/2 with prior knowledge (RFC 9113 section 3.4)
	BadRequestLine     // anything but single spaces between method, target and version
	BadMethod          // a method that is not a token
	MethodTooLong      // a method longer than MaxMethod
	TargetTooLong      // a target longer than MaxTarget
	ControlInTarget    // a control character in the target
	FragmentInTarget   // a "#" in the target
	BadTarget          // a malformed target, or a form that the method does not allow
	BadAuthority       // userinfo or an invalid host or port in the target
	UnknownProtocol    // three words, the last of which does not resemble a version; possibly another protocol
	BadVersion         // not an HTTP version; includes "http/1.1" and "HTTP/1.10"
	UnsupportedVersion // a major version other than 1

	// Host header errors.

	MissingHost   // no Host header in an HTTP/1.1 request
	DuplicateHost // more than one Host header
	BadHost       // an invalid host or port

	// Body framing errors.

	CodingInHTTP10          // Transfer-Encoding in HTTP/1.0 (RFC 9112 section 6.1)
	CodingWithLength        // Transfer-Encoding with Content-Length
	RepeatedCoding          // more than one Transfer-Encoding line
	UnknownCoding           // a transfer coding other than chunked
	ChunkedNotLast          // a coding after chunked
	ChunkedTwice            // chunked more than once
	BadCoding               // an empty or malformed Transfer-Encoding, or chunked with parameters
	BadContentLength        // a non-numeric Content-Length
	ContentLengthOverflow   // a Content-Length above 2^63-1
	DifferingContentLengths // Content-Length values that differ

	// Errors in the Connection, Upgrade and Expect headers.

	BadConnection      // an option that is not a token
	TooManyOptions     // more connection options than MaxOptions
	BadUpgrade         // a protocol that is not a token with an optional version
	UnknownExpectation // an expectation other than 100-continue

	// Status line errors.

	BadStatusLine   // not "HTTP-version SP status-code [SP reason-phrase]"
	BadStatus       // a status that is not three digits from 100 to 999
	BodyOnInterim   // a 1xx response that announces a body
	UpgradeNotNamed // a 101 response without Upgrade

	// Body errors.

	BadChunkSize      // a non-hexadecimal chunk size, or whitespace after it
	ChunkSizeOverflow // a chunk size above 2^63-1
	ChunkLineTooLong  // a chunk header longer than MaxChunkLine
	BadChunkExtension // a malformed chunk extension (RFC 9112 section 7.1.1)
	ChunkOverrun      // no CRLF after chunk data
	ChunkOverhead     // much more framing than data
	TrailerTooLong    // trailers longer than MaxTrailer, or MaxHead from backends
	TooManyTrailers   // more than MaxTrailers trailers
	ForbiddenTrailer  // Content-Length, Transfer-Encoding or Host as a trailer
	Truncated         // the connection closed before the end of the body
	BodyTooLong       // a chunked body that exceeds Body.Limit

	// NumReasons is one more than the highest reason.
	NumReasons int = iota
)

// Internal parser results, never returned to callers.
const (
	needMore Reason = 255 - iota
	endOfSection
)

var reasons = [NumReasons]struct {
	text   string
	status int
}{
	none: {"none", 0},

	BareCR:           {"bare CR", 400},
	BareLF:           {"bare LF", 400},
	EmptyLines:       {"too many empty lines", 400},
	HeadTooLong:      {"head too long", 431},
	TooManyFields:    {"too many fields", 431},
	NoColon:          {"no colon", 400},
	SpaceBeforeColon: {"space before colon", 400},
	ObsFold:          {"obs-fold", 400},
	EmptyName:        {"empty field name", 400},
	BadName:          {"bad field name", 400},
	ControlInValue:   {"control character in value", 400},

	TLSHandshake:       {"TLS handshake", 400},
	ProxyHeader:        {"PROXY protocol header", 400},
	HTTP2Preface:       {"HTTP/2 preface", 505},
	BadRequestLine:     {"bad request line", 400},
	BadMethod:          {"bad method", 400},
	MethodTooLong:      {"method too long", 501},
	TargetTooLong:      {"target too long", 414},
	ControlInTarget:    {"control character in target", 400},
	FragmentInTarget:   {"fragment in target", 400},
	BadTarget:          {"bad target", 400},
	BadAuthority:       {"bad authority", 400},
	UnknownProtocol:    {"unknown protocol", 400},
	BadVersion:         {"bad version", 400},
	UnsupportedVersion: {"unsupported version", 505},

	MissingHost:   {"missing host", 400},
	DuplicateHost: {"duplicate host", 400},
	BadHost:       {"bad host", 400},

	CodingInHTTP10:          {"te in HTTP/1.0", 400},
	CodingWithLength:        {"te with cl", 400},
	RepeatedCoding:          {"repeated te", 400},
	UnknownCoding:           {"unknown transfer coding", 501},
	ChunkedNotLast:          {"chunked not last", 400},
	ChunkedTwice:            {"chunked twice", 400},
	BadCoding:               {"bad te", 400},
	BadContentLength:        {"bad content-length", 400},
	ContentLengthOverflow:   {"content-length overflow", 400},
	DifferingContentLengths: {"differing content-lengths", 400},

	BadConnection:      {"bad connection option", 400},
	TooManyOptions:     {"too many connection options", 400},
	BadUpgrade:         {"bad upgrade", 400},
	UnknownExpectation: {"unknown expectation", 417},

	BadStatusLine:   {"bad status line", 400},
	BadStatus:       {"bad status", 400},
	BodyOnInterim:   {"body on interim response", 400},
	UpgradeNotNamed: {"101 without upgrade", 400},

	BadChunkSize:      {"bad chunk size", 400},
	ChunkSizeOverflow: {"chunk size overflow", 400},
	ChunkLineTooLong:  {"chunk line too long", 400},
	BadChunkExtension: {"bad chunk extension", 400},
	ChunkOverrun:      {"no CRLF after chunk", 400},
	ChunkOverhead:     {"chunk overhead", 400},
	TrailerTooLong:    {"trailer too long", 431},
	TooManyTrailers:   {"too many trailers", 431},
	ForbiddenTrailer:  {"forbidden trailer", 400},
	Truncated:         {"truncated body", 400},
	BodyTooLong:       {"body too long", 413},
}

// String returns a short, stable description, suitable as a metric label.
func (r Reason) String() string {
	if int(r) >= NumReasons {
		return "unknown"
	}
	return reasons[r].text
}

// Error implements error. Converting a Reason to an error does not allocate.
func (r Reason) Error() string { return "http1: " + r.String() }

// Status returns the HTTP status code with which to reject a request for this reason. It does not apply to a
// rejected backend response, which always results in 502.
func (r Reason) Status() int {
	if int(r) >= NumReasons {
		return 400
	}
	return reasons[r].status
}

// asError converts r to an error, mapping none to nil.
func asError(r Reason) error {
	if r == none {
		return nil
	}
	return r
}
