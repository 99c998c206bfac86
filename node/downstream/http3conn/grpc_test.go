package http3conn_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
)

func TestHTTP3InterruptedCalls(t *testing.T) {
	b := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", r.Header.Get("Content-Type"))
		io.WriteString(w, "message")
		http.NewResponseController(w).Flush()
		io.Copy(io.Discard, r.Body)
		panic(http.ErrAbortHandler)
	}))
	b.Config.Protocols = new(http.Protocols)
	b.Config.Protocols.SetUnencryptedHTTP2(true)
	b.Start()
	t.Cleanup(b.Close)
	c, url := start(t, RootSite(PortOf(b))).browse(t)
	body, upload := io.Pipe()
	request, err := http.NewRequest("POST", url+"/service/method", body)
	if err != nil {
		t.Fatal(err)
	}
	request.Header.Set("Content-Type", "application/grpc")
	response, err := c.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	message := make([]byte, len("message"))
	if _, err := io.ReadFull(response.Body, message); err != nil {
		t.Fatal(err)
	}
	upload.Close() // the backend waits for that before it fails
	if rest, err := io.ReadAll(response.Body); err != nil || len(rest) > 0 {
		t.Errorf("after the message: %q, %v", rest, err)
	}
	if got := response.Trailer; got.Get("Grpc-Status") != "14" || !strings.Contains(got.Get("Grpc-Message"), "(request ") {
		t.Errorf("trailers %q, want status 14 (UNAVAILABLE) with the request's ID", got)
	}
}
