package config

import (
	"testing"
	"time"

	"github.com/pyserve/pyserve/config/model"
)

func TestDurations(t *testing.T) {
	for written, want := range map[string]time.Duration{
		"5s": 5 * time.Second, "5 s": 5 * time.Second, "5 seconds": 5 * time.Second, "1m30s": 90 * time.Second, "1m 30s": 90 * time.Second,
		"1 minute 30 sec": 90 * time.Second, "2 Hours": 2 * time.Hour, "250 msec": 250 * time.Millisecond,
		"1.5 min": 90 * time.Second, ".5h": 30 * time.Minute,
	} {
		r := mustParse(t, routeEntry("timeouts: {request: "+written+"}"), nil)
		if got := model.TimeoutsOf(r.Routes["/"]).Request; got != want {
			t.Errorf("%s was read as %s", written, got)
		}
		if err := compiledSchema(t).Validate(plain(t, routeEntry("timeouts: {request: "+written+"}"))); err != nil && written != "2 Hours" {
			t.Errorf("%s: %v", written, err)
		}
	}
	const at = "3: server.reverse_proxy[0].timeouts.request: "
	for written, want := range map[string]string{
		"500":            `500 has no unit: use "500s" for seconds (valid units are ms, s, m and h)`,
		"5M":             `"5M" is not a duration: expected a number and a unit (ms, s, m or h), such as "5s"`,
		"1:30":           `"1:30" is not a duration: expected a number and a unit (ms, s, m or h), such as "5s"`,
		"5 weeks":        `"5 weeks" is not a duration: expected a number and a unit (ms, s, m or h), such as "5s"`,
		"999999999 days": `"999999999 days" is out of range: expected a duration from 0s to 8784h`,
	} {
		wantProblems(t, routeEntry("timeouts: {request: "+written+"}"), nil, at+want)
	}
}

func TestByteSizes(t *testing.T) {
	for written, want := range map[string]uint64{
		"500": 500, "'500'": 500, "10 MiB": 10 << 20, "10MiB": 10 << 20, "64Ki": 64 << 10, "1 GiB": 1 << 30, "7 bytes": 7, "7B": 7,
	} {
		r := mustParse(t, routeEntry("max_body_bytes: "+written), nil)
		if got := r.Routes["/"].MaxBodyBytes; got != want {
			t.Errorf("%s was read as %d", written, got)
		}
		if err := compiledSchema(t).Validate(plain(t, routeEntry("max_body_bytes: "+written))); err != nil {
			t.Errorf("%s: %v", written, err)
		}
	}
	const at = "3: server.reverse_proxy[0].max_body_bytes: "
	for written, want := range map[string]string{
		"10MB":            `"10MB" is ambiguous (10000000 or 10485760 bytes): use a byte count, or "10MiB"`,
		"5 k":             `"5 k" is ambiguous (5000 or 5120 bytes): use a byte count, or "5KiB"`,
		"1.5MiB":          `"1.5MiB" is not an integer: expected a value such as 10485760 or "10MiB"`,
		"10.000.000":      `"10.000.000" is not valid here: expected an integer from 0 to 1099511627776`,
		"10 acres":        `"10 acres" is not a byte size: expected a value such as 10485760 or "10MiB"`,
		"99999999999 TiB": `"99999999999 TiB" is out of range: expected a number of bytes from 0 to 1099511627776`,
	} {
		wantProblems(t, routeEntry("max_body_bytes: "+written), nil, at+want)
	}
}

func TestPortsInQuotes(t *testing.T) {
	r := mustParse(t, `{"server": {"port": "8443", "reverse_proxy": [{"port": "3000"}]}}`, nil)
	if r.Listener.Port != 8443 || outline(r) != "/ -> localhost:3000" {
		t.Errorf("got %d, %s", r.Listener.Port, outline(r))
	}
	wantProblems(t, "server: {port: '70000'}", nil, "1: server.port: 70000 is out of range: expected an integer from 1 to 65535")
}

func TestNumberFormats(t *testing.T) {
	for written, want := range map[string]string{
		"8_080":   "8_080 is not a plain decimal integer: use 8080",
		"1e3":     "1e3 is not a plain decimal integer: use 1000",
		"0x1F90":  "0x1F90 is not a plain decimal integer: use 8080",
		"8080.0":  "8080.0 is not a plain decimal integer: use 8080",
		"+8080":   "+8080 is not a plain decimal integer: use 8080",
		"'8,080'": `"8,080" is not valid here: use 8080`,
		"':8080'": `":8080" is not valid here: use 8080`,
		"' 8080'": `" 8080" is not valid here: use 8080`,
		"80/tcp":  `"80/tcp" is not valid here: use 80`,
		"80;":     `"80;" is not valid here: use 80`,
		"010":     "010 is not a plain decimal integer: expected an integer from 1 to 65535",
		"10.000":  "10.000 is not a plain decimal integer: expected an integer from 1 to 65535",
		"80.5":    "80.5 is not a plain decimal integer: expected an integer from 1 to 65535",
		"80-90":   `"80-90" is not valid here: expected an integer from 1 to 65535`,
		"1e9":     "1e9 is not a plain decimal integer: expected an integer from 1 to 65535",
	} {
		wantProblems(t, routeEntry("port: "+written), nil, "3: server.reverse_proxy[0].port: "+want)
	}
}

// Editors use YAML 1.2, where off is text.
func TestSchemaAcceptsBooleansOfYAML11(t *testing.T) {
	schema := compiledSchema(t)
	for _, word := range []string{"off", "Off", "OFF", "no", "yes", "on", "Yes"} {
		document := map[string]any{"server": map[string]any{"reverse_proxy": []any{map[string]any{"preserve_host": word}}}}
		if err := schema.Validate(document); err != nil {
			t.Error(err)
		}
	}
}
