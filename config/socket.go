package config

import (
	"errors"
	"fmt"
	"path"
	"regexp"
	"strings"

	"github.com/pyserve/pyserve/config/model"
)

const (
	// longestSocket is the longest path of a Unix socket that Linux and macOS accept, in bytes.
	longestSocket = 103
)

// foreignSocket matches the path of a socket as other programs write it: "/run/app.sock", "unix//run/app.sock" or "http://unix:/run/app.sock:/".
var foreignSocket = regexp.MustCompile(`^(?:http://)?(?:unix[:/]/*)?(/[^:]+)(?::/?)?$`)

// socketPath returns the path after "unix:". It returns false for any other host.
func socketPath(host string) (string, bool) { return strings.CutPrefix(host, model.SocketScheme) }

// checkSocket checks the path of a socket.
func checkSocket(at string) error {
	clean := path.Clean("/" + strings.TrimSuffix(at, ":"))
	switch {
	case !strings.HasPrefix(at, "/"):
		return fmt.Errorf("%s has no absolute path: write one such as unix:/run/app.sock", quote(model.SocketScheme+at))
	case strings.ContainsFunc(at, func(c rune) bool { return c < ' ' || c == 0x7F }):
		return fmt.Errorf("%s has a control character: write a path without it", quote(model.SocketScheme+at))
	case clean == "/":
		return errors.New("the path is that of a directory: write one such as unix:/run/app.sock")
	case clean != at:
		return fmt.Errorf("%s is not a plain path: write %s", quote(model.SocketScheme+at), quote(model.SocketScheme+clean))
	case len(at) > longestSocket:
		return fmt.Errorf("the path of a Unix socket has at most %d bytes: write a shorter one", longestSocket)
	}
	return nil
}

// backendHost reads a host, or "unix:" and the path of a socket.
func (r *reader) backendHost(v value) (string, bool) {
	text := v.node.Value
	if at, ok := socketPath(text); ok {
		if _, ok := r.text(v, "a host name or an IP address"); !ok {
			return "", false
		}
		if err := checkSocket(at); err != nil {
			r.errorf(v, "%s", err)
			return "", false
		}
		return text, true
	}
	if m := foreignSocket.FindStringSubmatch(text); m != nil && checkSocket(m[1]) == nil {
		r.errorf(v, "%s is not a host: write %s for the Unix socket", quote(text), quote(model.SocketScheme+m[1]))
		return "", false
	}
	return r.host(v, address.backend)
}
