package http1

// Response is a response head. The zero value is ready to use.
type Response struct {
	Head

	// Status is in the range 100 to 999. Values above 599 are forwarded unchanged (RFC 9110 section 15).
	Status int

	reason     span
	emptyLines int
}

// Reset prepares r for the next response, reusing its memory. It must also be called after an interim
// response.
func (r *Response) Reset() {
	r.Head.reset()
	*r = Response{Head: r.Head}
}

// Interim reports whether another response to the same request follows: any 1xx except 101 (RFC 9110 section 15.2).
func (r *Response) Interim() bool { return r.Status < 200 && r.Status != 101 }

// ReasonPhrase returns the reason phrase, which may be empty.
func (r *Response) ReasonPhrase() []byte { return r.bytes(r.reason) }

// Parse is like [Request.Parse]. method is the request method and must be the same in every call.
func (r *Response) Parse(buf []byte, method Method) (int, error) {
	if r.failed != none {
		return 0, r.failed
	}
	n, reason := r.parse(buf, method)
	r.failed = reason
	return n, asError(reason)
}

func (r *Response) parse(buf []byte, method Method) (int, Reason) {
	r.tolerant, r.bareLF = true, true
	window := buf[:min(len(buf), MaxHead)]
	if r.isIncomplete(window, MaxHead) {
		return 0, none
	}
	if !r.started {
		if reason := r.statusLine(window); reason != none {
			return 0, r.orIncomplete(reason, window, MaxHead, HeadTooLong)
		}
		r.started = true
	}
	if reason := r.parseFields(window, false); reason != endOfSection {
		return 0, r.orIncomplete(reason, window, MaxHead, HeadTooLong)
	}
	if reason := r.finishResponse(window[:r.next:r.next], method); reason != none {
		return 0, reason
	}
	return r.next, none
}

// skipEmptyLines advances r.next past empty lines to the status line. Some backends send an extra empty line
// after the previous body.
func (r *Response) skipEmptyLines(buf []byte) Reason {
	for r.next < len(buf) && (buf[r.next] == '\r' || buf[r.next] == '\n') {
		n, reason := lineEnding(buf, r.next, true, none)
		if reason != none {
			return reason
		}
		if r.emptyLines++; r.emptyLines > maxEmptyLines {
			return EmptyLines
		}
		r.next += n
	}
	if r.next == len(buf) {
		return needMore
	}
	return none
}

// statusLine reads the version, status and reason phrase (RFC 9112 section 4). It accepts a missing space before an
// empty reason phrase, and several spaces before the status: both are common and unambiguous.
func (r *Response) statusLine(buf []byte) Reason {
	if reason := r.skipEmptyLines(buf); reason != none {
		return reason
	}
	version, i, reason := versionAt(buf, r.next)
	if reason != none {
		return reason
	}
	for i+1 < len(buf) && buf[i] == ' ' && buf[i+1] == ' ' {
		i++
	}
	status := 0
	for k := range 4 {
		if i == len(buf) {
			return needMore
		}
		c := buf[i]
		switch {
		case k == 0 && c != ' ':
			return BadVersion
		case k > 0 && !is(c, isDigit):
			return BadStatus
		case k > 0:
			status = status*10 + int(c-'0')
		}
		i++
	}
	if i == len(buf) {
		return needMore
	}
	phrase := i
	if buf[i] == ' ' {
		phrase++
		for i = skipText(buf, phrase); i < len(buf) && buf[i] == '\t'; i = skipText(buf, i+1) {
		}
		if i == len(buf) {
			return needMore
		}
	}
	ending, reason := lineEnding(buf, i, true, BadStatusLine)
	if reason != none {
		return reason
	}
	switch {
	case version.major != 1:
		return UnsupportedVersion
	case status < 100:
		return BadStatus
	}
	r.Minor, r.Status = min(version.minor, 1), status
	r.reason = span{uint32(phrase), uint32(i)}
	r.next = i + ending
	r.bodiless = status < 200 || status == 204 || status == 304
	return none
}

// finishResponse sets the framing (RFC 9112 section 6.3) and other properties that depend on the complete head.
func (r *Response) finishResponse(buf []byte, method Method) Reason {
	if reason := r.finish(buf); reason != none {
		return reason
	}
	announced := r.Has(TransferEncoding) || r.ContentLength > 0
	switch {
	case r.Interim() && announced:
		// An interim response cannot have a body.
		return BodyOnInterim
	case r.Status == 101 && !r.Has(Upgrade):
		return UpgradeNotNamed
	case r.Status < 200:
	case r.Status == 204:
		// A 204 has no body (RFC 9112 section 6.3). If the backend sends one anyway, it must not be read as
		// the next response.
		r.KeepAlive = r.KeepAlive && !announced
	case r.Status == 304 || method == HEAD:
	case method == CONNECT && r.Status < 300:
	case r.Has(TransferEncoding):
		r.Framing = Chunked
	case r.ContentLength > 0:
		r.Framing = Length
	case r.ContentLength < 0:
		r.Framing, r.KeepAlive = UntilClose, false
	}
	return none
}
