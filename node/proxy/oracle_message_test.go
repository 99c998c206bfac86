package proxy_test

import (
	"bufio"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/pyserve/pyserve/node/nodetest"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
)

// line is a header or trailer.
type line struct{ name, value string }

// named returns the values of all lines with l's name.
func (l line) named(all []line) (values []string) {
	for _, other := range all {
		if strings.EqualFold(other.name, l.name) {
			values = append(values, other.value)
		}
	}
	return values
}

// bounds is a message's body framing.
type bounds uint8

const (
	boundNot bounds = iota
	boundLength
	boundChunks
	boundClose
)

// message is a request or a response, with its raw bytes.
type message struct {
	raw      string
	first    string
	fields   []line
	how      bounds
	body     []string // the chunks, or one element
	trailers []line
}

// readMessage reads a response to a request with the given method, or a request if method is empty. It
// accepts only valid messages, because proxies must not send others.
func readMessage(in *bufio.Reader, method string) (*message, error) {
	m, err := readFirst(in, method)
	if err == nil {
		err = m.readBody(in)
	}
	return m, err
}

// readFirst reads a message's head.
func readFirst(in *bufio.Reader, method string) (*message, error) {
	m := &message{}
	var err error
	if m.raw, err = nodetest.ReadHead(in); err != nil {
		return m, err
	}
	all := Lines(m.raw)
	m.first = all[0]
	if m.fields, err = splitLines(all[1:]); err != nil {
		return m, err
	}
	switch {
	case method == "HEAD", method != "" && (m.status() < 200 || m.status() == 204 || m.status() == 304):
	case strings.EqualFold(m.get("Transfer-Encoding"), "chunked"):
		m.how = boundChunks
	case m.values("Content-Length") != nil:
		m.how = boundLength
	case method != "":
		m.how = boundClose
	}
	return m, nil
}

func splitLines(all []string) (out []line, err error) {
	for _, text := range all {
		name, value, ok := strings.Cut(text, ":")
		if !ok {
			return nil, fmt.Errorf("invalid field line: %q", text)
		}
		out = append(out, line{name, strings.Trim(value, " \t")})
	}
	return out, nil
}

func (m *message) readBody(in *bufio.Reader) error {
	switch m.how {
	case boundLength:
		n, err := strconv.Atoi(m.get("Content-Length"))
		if err != nil || n == 0 {
			return err
		}
		return m.take(in, n)
	case boundChunks:
		return m.readChunks(in)
	case boundClose:
		rest, err := io.ReadAll(in)
		m.raw += string(rest)
		m.body = []string{string(rest)}
		return err
	}
	return nil
}

// take reads the next n bytes of the body.
func (m *message) take(in *bufio.Reader, n int) error {
	piece := make([]byte, n)
	n, err := io.ReadFull(in, piece)
	m.raw += string(piece[:n])
	m.body = append(m.body, string(piece[:n]))
	return err
}

func (m *message) readChunks(in *bufio.Reader) error {
	for {
		size, err := in.ReadString('\n')
		m.raw += size
		if err != nil {
			return err
		}
		digits, _, _ := strings.Cut(strings.TrimSuffix(size, "\r\n"), ";")
		n, err := strconv.ParseUint(digits, 16, 31)
		if err != nil {
			return err
		}
		if n == 0 {
			break
		}
		if err := m.take(in, int(n)); err != nil {
			return err
		}
		end := make([]byte, 2)
		if _, err := io.ReadFull(in, end); err != nil || string(end) != "\r\n" {
			return fmt.Errorf("chunk ends with %q, want CRLF: %v", end, err)
		}
		m.raw += "\r\n"
	}
	section, err := nodetest.ReadHead(in)
	m.raw += section
	if err != nil || section == "\r\n" {
		return err
	}
	m.trailers, err = splitLines(Lines(section))
	return err
}

// parseMessages parses consecutive messages: responses to requests with the given methods, or requests if
// there are no methods.
func parseMessages(text string, methods ...string) (all []*message, err error) {
	in := bufio.NewReader(strings.NewReader(text))
	for {
		if _, err := in.Peek(1); err != nil {
			return all, nil
		}
		method := ""
		if len(methods) > 0 {
			method = methods[0]
		}
		m, err := readMessage(in, method)
		if all = append(all, m); err != nil {
			return all, fmt.Errorf("%.200q: %w", m.raw, err)
		}
		if m.status() >= 200 && len(methods) > 1 {
			methods = methods[1:]
		}
	}
}

// status returns the status of a response, or 0 for a request.
func (m *message) status() int {
	if !strings.HasPrefix(m.first, "HTTP/1.") {
		return 0
	}
	n, _ := strconv.Atoi(m.first[len("HTTP/1.1 "):][:3])
	return n
}

// closes reports whether the connection ends after the message.
func (m *message) closes() bool {
	return m.how == boundClose || m.asks("close") || strings.Contains(m.first, "HTTP/1.0") && !m.asks("keep-alive")
}

// asks reports whether Connection contains option.
func (m *message) asks(option string) bool {
	return strings.Contains(strings.ToLower(strings.Join(m.values("Connection"), ",")), option)
}

func (m *message) values(name string) (out []string) {
	for _, l := range m.fields {
		if strings.EqualFold(l.name, name) {
			out = append(out, l.value)
		}
	}
	return out
}

func (m *message) get(name string) string {
	if values := m.values(name); values != nil {
		return values[0]
	}
	return ""
}

func (m *message) drop(name string) {
	m.fields = slices.DeleteFunc(m.fields, func(l line) bool { return strings.EqualFold(l.name, name) })
}

func (m *message) set(name, value string) {
	for i := range m.fields {
		if strings.EqualFold(m.fields[i].name, name) {
			m.fields[i].value = value
		}
	}
}

// keepTrailers removes all trailers with the given name except the last n.
func (m *message) keepTrailers(name string, n int) {
	for i, l := range slices.Backward(m.trailers) {
		if strings.EqualFold(l.name, name) {
			if n--; n < 0 {
				m.trailers = slices.Delete(m.trailers, i, i+1)
			}
		}
	}
}

// String returns the message in the form that is compared.
func (m *message) String() string {
	var out strings.Builder
	out.WriteString(m.first + "\r\n")
	for _, l := range m.fields {
		out.WriteString(l.name + ": " + l.value + "\r\n")
	}
	out.WriteString("\r\n")
	for _, piece := range m.body {
		out.WriteString(piece + "\r\n")
	}
	for _, l := range m.trailers {
		out.WriteString(l.name + ": " + l.value + "\r\n")
	}
	return out.String()
}
