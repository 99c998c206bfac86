// Package handover replaces a running process with a new one without closing its sockets. It starts the new
// process and carries opaque messages and file descriptors between the two.
//
// The old process calls Start and exchanges messages; on failure it calls Stop and keeps running. The new
// process calls Predecessor at startup, and ReleaseOutput once it no longer needs the old one.
//
// Messages are JSON, and receivers ignore unknown fields and kinds. An incompatible change requires a new
// Version, and the new binary must still support the previous one so that older binaries can start it.
package handover

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

// Version is the protocol version.
const Version = 1

const (
	// maxFiles is the maximum number of descriptors per message.
	maxFiles = 4
	// maxMessage is the maximum message size. The largest messages are tunnels with buffered data.
	maxMessage = 16 << 20
	headerSize = 4
)

// Message is a message from the other process. The receiver must close the files.
type Message struct {
	Kind  string
	Body  json.RawMessage
	Files []*os.File
}

// wireMessage is the JSON form of a message.
type wireMessage struct {
	Kind string          `json:"kind"`
	Body json.RawMessage `json:"body,omitempty"`
}

// Conn connects the two processes. Only one goroutine may receive at a time.
type Conn struct {
	unix *net.UnixConn

	sending sync.Mutex // guards broken
	broken  error      // set after a partial write, which corrupts the stream
}

// Send sends a message with body, if non-nil, encoded as JSON. The descriptors are duplicated, so the caller
// retains its copies.
func (c *Conn) Send(kind string, body any, descriptors ...int) error {
	m := wireMessage{Kind: kind}
	var err error
	if body != nil {
		if m.Body, err = json.Marshal(body); err != nil {
			return fmt.Errorf("send %s: %w", kind, err)
		}
	}
	data, err := json.Marshal(m)
	if err != nil {
		return fmt.Errorf("send %s: %w", kind, err)
	}
	var rights []byte
	if len(descriptors) > 0 {
		rights = syscall.UnixRights(descriptors...)
	}
	c.sending.Lock()
	defer c.sending.Unlock()
	if c.broken != nil {
		return fmt.Errorf("cannot send %s message after an earlier error: %w", kind, c.broken)
	}
	// Send the descriptors with the fixed-size header, so that the receiver never reads past them.
	header := binary.BigEndian.AppendUint32(nil, uint32(len(data)))
	if _, _, err = c.unix.WriteMsgUnix(header, rights, nil); err == nil {
		_, err = c.unix.Write(data)
	}
	if err != nil {
		c.broken = err
		return fmt.Errorf("send %s: %w", kind, err)
	}
	return nil
}

// Receive waits for a message. It returns io.EOF if the other process closed the connection or exited.
func (c *Conn) Receive() (Message, error) {
	header, rights := make([]byte, headerSize), make([]byte, syscall.CmsgSpace(4*maxFiles))
	n, rightsSize, _, _, err := c.unix.ReadMsgUnix(header, rights)
	if err == nil && n == 0 || errors.Is(err, syscall.ECONNRESET) {
		return Message{}, io.EOF
	}
	if err != nil {
		return Message{}, err
	}
	m := Message{}
	if m.Files, err = files(rights[:rightsSize]); err != nil {
		return Message{}, err
	}
	if err := c.receiveBody(header, n, &m); err != nil {
		m.Close()
		return Message{}, err
	}
	return m, nil
}

func (c *Conn) receiveBody(header []byte, have int, m *Message) error {
	if _, err := io.ReadFull(c.unix, header[have:]); err != nil {
		return err
	}
	size := binary.BigEndian.Uint32(header)
	if size > maxMessage {
		return fmt.Errorf("message of %d bytes exceeds the limit of %d", size, maxMessage)
	}
	data := make([]byte, size)
	if _, err := io.ReadFull(c.unix, data); err != nil {
		return err
	}
	var w wireMessage
	if err := json.Unmarshal(data, &w); err != nil {
		return fmt.Errorf("malformed message: %w", err)
	}
	m.Kind, m.Body = w.Kind, w.Body
	return nil
}

// files converts the descriptors in SCM_RIGHTS control messages to files.
func files(rights []byte) ([]*os.File, error) {
	if len(rights) == 0 {
		return nil, nil
	}
	messages, err := syscall.ParseSocketControlMessage(rights)
	if err != nil {
		return nil, fmt.Errorf("parse received file descriptors: %w", err)
	}
	var out []*os.File
	for i := range messages {
		descriptors, err := syscall.ParseUnixRights(&messages[i])
		if err != nil {
			continue // another kind of control message
		}
		for _, fd := range descriptors {
			syscall.CloseOnExec(fd)
			out = append(out, os.NewFile(uintptr(fd), "handover"))
		}
	}
	return out, nil
}

// Close closes the message's files.
func (m Message) Close() {
	for _, f := range m.Files {
		f.Close()
	}
}

// Decode decodes the body.
func (m Message) Decode(into any) error {
	if err := json.Unmarshal(m.Body, into); err != nil {
		return fmt.Errorf("%s: %w", m.Kind, err)
	}
	return nil
}

// SetDeadline sets the send and receive deadline. The zero time means no deadline.
func (c *Conn) SetDeadline(t time.Time) error { return c.unix.SetDeadline(t) }

// Close closes the connection. The other process receives io.EOF.
func (c *Conn) Close() error { return c.unix.Close() }

// Descriptor returns the descriptor of a socket or file without changing its mode. File.Fd would make a
// socket blocking in both processes.
func Descriptor(c syscall.Conn) (fd int, err error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return 0, err
	}
	err = raw.Control(func(of uintptr) { fd = int(of) })
	return fd, err
}

// NewPair returns a pair of connected sockets: a net.Conn for this process and a file for the other process.
func NewPair() (ours net.Conn, theirs *os.File, err error) {
	near, theirs, err := socketPair()
	if err != nil {
		return nil, nil, err
	}
	defer near.Close()
	if ours, err = net.FileConn(near); err != nil {
		theirs.Close()
		return nil, nil, err
	}
	return ours, theirs, nil
}

func newConn(f *os.File) (*Conn, error) {
	defer f.Close()
	c, err := net.FileConn(f)
	if err != nil {
		return nil, err
	}
	u, ok := c.(*net.UnixConn)
	if !ok {
		c.Close()
		return nil, fmt.Errorf("%T is not a Unix socket", c)
	}
	return &Conn{unix: u}, nil
}
