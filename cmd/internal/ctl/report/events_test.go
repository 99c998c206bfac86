package report

import (
	"bytes"
	"cmp"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/terminal"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func printEvents(t *testing.T, format string) string {
	t.Helper()
	var out bytes.Buffer
	p := &EventPrinter{output: output.Format(format), out: &out}
	at := timestamppb.New(time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC))
	for _, m := range []*operatorv1.WatchEventsResponse{
		{Events: []*operatorv1.Event{{Sequence: 1, Time: at, Kind: "node-connected", Subject: "n1", Message: "version\x1b v1"}}},
		{Missed: 12, Events: []*operatorv1.Event{
			{Sequence: 14, Time: at, Kind: "backend-down", Subject: "10.0.0.1:80", Message: "node n1: refused"},
		}},
	} {
		if err := p.Print(m); err != nil {
			t.Fatal(err)
		}
	}
	return out.String()
}

func TestEventsTable(t *testing.T) {
	want := "TIME                  KIND                  SUBJECT                MESSAGE\n" +
		"2026-01-02T03:04:05Z  node-connected        n1                     version\\x1b v1\n" +
		"                      missed                                       12 events dropped because the reader was too slow\n" +
		"2026-01-02T03:04:05Z  backend-down          10.0.0.1:80            node n1: refused\n"
	if got := printEvents(t, "table"); got != want {
		t.Errorf("printed\n%s\nwant\n%s", got, want)
	}
	if got := printEvents(t, "name"); got != "node-connected\nmissed\nbackend-down\n" {
		t.Errorf("printed %q", got)
	}
}

func TestEventsJSONAndYAML(t *testing.T) {
	lines := strings.Split(strings.TrimSpace(printEvents(t, "json")), "\n")
	if len(lines) != 3 ||
		lines[0] != `{"sequence":1,"time":"2026-01-02T03:04:05Z","kind":"node-connected","subject":"n1","message":"version\u001b v1"}` {
		t.Errorf("printed\n%s", strings.Join(lines, "\n"))
	}
	var e Event
	if err := json.Unmarshal([]byte(lines[1]), &e); err != nil || e.Missed != 12 || e.Kind != "missed" {
		t.Errorf("got %+v, %v", e, err)
	}
	if got := printEvents(t, "yaml"); !strings.HasPrefix(got, "---\nsequence: 1\n") || strings.Count(got, "---\n") != 3 {
		t.Errorf("printed\n%s", got)
	}
}

// Sequence numbers are per control node and reset when it restarts.
func TestEventsAfterAReconnect(t *testing.T) {
	start := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	event := func(sequence uint64, second int, subject string) *operatorv1.Event {
		return &operatorv1.Event{
			Sequence: sequence, Time: timestamppb.New(start.Add(time.Duration(second) * time.Second)),
			Kind: "node-connected", Subject: subject,
		}
	}
	for _, c := range []struct {
		name     string
		recorded uint64 // at the reconnect
		resent   []*operatorv1.Event
		want     string
	}{
		{"a control whose clock is behind", 1, []*operatorv1.Event{event(1, -60, "old"), event(2, -50, "n2"),
			event(3, -40, "n3")}, "n7 missed n2 n3"},
		{"the same control", 8, []*operatorv1.Event{event(6, 1, "n6"), event(7, 2, "n7"), event(8, 3, "n8"),
			event(9, 3, "n9")}, "n7 n8 n9"},
		{"the same control, long after", 61, []*operatorv1.Event{event(60, 31, "n60"), event(61, 32, "n61")},
			"n7 missed n60 n61"},
		{"a restarted control", 2, []*operatorv1.Event{event(1, 4, "n1"), event(2, 5, "n2")}, "n7 missed n1 n2"},
		{"another control", 8, []*operatorv1.Event{event(7, 0, "old"), event(8, 1, "old"), event(9, 4, "n9")}, "n7 missed n9"},
		{"nothing new", 7, []*operatorv1.Event{event(7, 2, "n7")}, "n7"},
	} {
		var out bytes.Buffer
		p := &EventPrinter{output: "json", out: &out}
		if err := p.Print(&operatorv1.WatchEventsResponse{Events: []*operatorv1.Event{event(7, 2, "n7")}}); err != nil {
			t.Fatal(err)
		}
		p.reconnected, p.recorded = true, c.recorded
		for _, e := range c.resent { // a long list comes in several messages
			if err := p.Print(&operatorv1.WatchEventsResponse{Events: []*operatorv1.Event{e}}); err != nil {
				t.Fatal(err)
			}
		}
		var got []string
		for line := range strings.Lines(out.String()) {
			var e Event
			if err := json.Unmarshal([]byte(line), &e); err != nil {
				t.Fatal(err)
			}
			got = append(got, cmp.Or(e.Subject, e.Kind))
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: printed %s, want %s", c.name, got, c.want)
		}
	}
}

func TestEventsOnNarrowTerminal(t *testing.T) {
	var screen strings.Builder
	p := NewEventPrinter("table", terminal.Fixed(&screen, 50))
	err := p.event(Event{Time: "2026-01-02T03:04:05Z", Kind: "node-left", Subject: "n1", Message: "drained"})
	if err != nil {
		t.Fatal(err)
	}
	if want := "2026-01-02T03:04:05Z node-left n1\n  drained\n"; screen.String() != want {
		t.Errorf("got %q, want %q", screen.String(), want)
	}
}
