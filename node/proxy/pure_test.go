package proxy

import (
	"strings"
	"testing"

	"github.com/pyserve/pyserve/node/proxy/tunnel"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// exchangeOf returns an exchange whose request has the given headers.
func exchangeOf(t testing.TB, fields string) *Exchange {
	t.Helper()
	x := new(Proxy).NewExchange()
	head := "GET / HTTP/1.1\r\nHost: x\r\n" + fields + "\r\n"
	if n, err := x.Request.Parse([]byte(head)); err != nil || n != len(head) {
		t.Fatalf("%q: %d %v", fields, n, err)
	}
	return x
}

func TestCountLaps(t *testing.T) {
	x := exchangeOf(t,
		"Via: 1.1 pyserve, 1.0 fred\r\nVia: 2.0 pyserve (comment)\r\nVia: 1.1 pyserver\r\nvia: pyserve\r\nVia: 1.1 \t pyserve\tx\r\n")
	if n := countHops(&x.Request); n != 3 {
		t.Errorf("%d laps, want 3", n)
	}
	if n := countHops(&exchangeOf(t, "").Request); n != 0 {
		t.Errorf("%d laps for a request without Via", n)
	}
}

func TestIsOwnVia(t *testing.T) {
	for element, want := range map[string]bool{
		"1.1 pyserve": true, "HTTP/1.1 pyserve": true, "1.1  pyserve": true, "1.1 pyserve (x)": true, "1.1 pyserve\t(x)": true,
		"pyserve": false, "1.1 pyserver": false, "1.1 PyServe": false, "1.1 fred (pyserve)": false, "1.1": false, "": false, "1.1 ": false,
	} {
		if got := isOwnVia([]byte(element)); got != want {
			t.Errorf("%q: %t", element, got)
		}
	}
}

func TestUpgradeDropsH2C(t *testing.T) {
	for value, want := range map[string]string{
		"websocket": "Upgrade: websocket\r\n\r\n", "h2c, chat/1.0": "Upgrade: chat/1.0\r\n\r\n",
		"a, H2C, b": "Upgrade: a, b\r\n\r\n", "h2c": "", "h2c,h2c": "",
	} {
		x := exchangeOf(t, "Connection: Upgrade\r\nUpgrade: "+value+"\r\n")
		if got := offersUpgrade(&x.Request); got != (want != "") {
			t.Errorf("%q: %t", value, got)
		}
		if want != "" {
			if got := string(appendUpgrade(&x.Request, nil)); got+"\r\n" != want {
				t.Errorf("%q: %q", value, got)
			}
		}
	}
}

func TestAppendLessForwards(t *testing.T) {
	for value, want := range map[string]string{
		"3": "Max-Forwards: 2\r\n", "1": "Max-Forwards: 0\r\n", "0": "", "x": "", "99999999999": "",
	} {
		if got := string(appendMaxForwards(nil, []byte(value))); got != want {
			t.Errorf("%q: %q", value, got)
		}
	}
}

func TestIdempotentMethods(t *testing.T) {
	for method, want := range map[http1.Method]bool{
		http1.GET: true, http1.HEAD: true, http1.PUT: true, http1.DELETE: true, http1.OPTIONS: true, http1.TRACE: true,
		http1.POST: false, http1.PATCH: false, http1.CONNECT: false, http1.OtherMethod: false,
	} {
		if got := idempotent(method); got != want {
			t.Errorf("%d: %t", method, got)
		}
	}
}

func TestNewReportsMissingOptions(t *testing.T) {
	counts, err := meter.NewSet(meter.Options{Classes: Classes(), RejectReasons: RejectReasons()})
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		o    Options
		want string
	}{
		{Options{Meter: counts}, "Tunnels"},
		{Options{Tunnels: tunnel.NewSet(tunnel.Options{})}, "Meter"},
	} {
		if _, err := New(c.o); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%v, want %s", err, c.want)
		}
	}
}
