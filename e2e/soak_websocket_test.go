package e2e

import (
	"fmt"
	"net/http"
	"time"

	"github.com/gorilla/websocket"
)

// webSocket opens a WebSocket, exchanges messages, and closes it with or without a close frame.
func (w *worker) webSocket(kind string) {
	o := w.plan(http.MethodGet, 0, 0)
	o.path = mixedRoute + "/ws"
	began := time.Now()
	conn, err := w.dialWebSocket(o)
	if err != nil {
		w.judge(kind, o, began, err)
		return
	}
	w.responding.Store(o.id, true)
	for range w.r.IntN(5) {
		if err = w.say(conn, o.id, w.r.IntN(1<<(1+w.r.IntN(17)))); err != nil {
			break
		}
	}
	if websocket.IsCloseError(err, websocket.CloseGoingAway) {
		err = nil // an apply has removed the backend
	}
	w.judge(kind, o, began, err)
	if w.r.IntN(2) == 0 {
		conn.WriteControl(websocket.CloseMessage, websocket.FormatCloseMessage(websocket.CloseNormalClosure, ""), time.Now().Add(patience))
		conn.ReadMessage()
	}
	conn.Close()
}

func (w *worker) dialWebSocket(o exchangePlan) (*websocket.Conn, error) {
	scheme := "ws://"
	if w.tls != nil {
		scheme = "wss://"
	}
	dialer := websocket.Dialer{HandshakeTimeout: 2 * patience, TLSClientConfig: w.tls}
	conn, response, err := dialer.Dial(scheme+w.node+o.path, http.Header{idField: {o.id}})
	switch {
	case err != nil && response != nil:
		return nil, fmt.Errorf("%w: status %s", err, response.Status)
	case err != nil:
		return nil, err
	case response.Header.Get(idField) != o.id:
		conn.Close()
		return nil, wrongly("the response to the handshake belongs to the request %q", response.Header.Get(idField))
	}
	return conn, nil
}

// say sends a message of size bytes and checks that the backend echoes it.
func (w *worker) say(conn *websocket.Conn, id string, size int) error {
	deadline := time.Now().Add(2 * patience)
	conn.SetWriteDeadline(deadline)
	conn.SetReadDeadline(deadline)
	message := w.body(id, "up", size)
	if err := conn.WriteMessage(websocket.BinaryMessage, message); err != nil {
		return err
	}
	kind, got, err := conn.ReadMessage()
	if err != nil {
		return err
	}
	if kind != websocket.BinaryMessage || string(got) != string(message) {
		return wrongly("the echo of %d bytes is another message of %d bytes", size, len(got))
	}
	return nil
}

// talk uses one WebSocket on /steady until ctx is done.
func (w *worker) talk() {
	o := w.plan(http.MethodGet, 0, 0)
	o.path = steadyRoute + "/ws"
	began := time.Now()
	conn, err := w.dialWebSocket(o)
	if err != nil {
		w.judge(longTunnel, o, began, err)
		return
	}
	defer conn.Close()
	for pause(w.ctx, between(w.r, time.Millisecond, 100*time.Millisecond)) {
		err := w.say(conn, fmt.Sprintf("%s-%d", o.id, w.r.Uint32()), w.r.IntN(1<<(1+w.r.IntN(16))))
		w.judge(longTunnel, o, began, err)
		if err != nil {
			return
		}
	}
}
