package report

import (
	"bytes"
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// statusOnly implements only GetStatus.
type statusOnly struct {
	operatorv1.OperatorClient
	nodes []*operatorv1.NodeStatus
}

func (c statusOnly) GetStatus(
	context.Context, *operatorv1.GetStatusRequest, ...grpc.CallOption,
) (*operatorv1.GetStatusResponse, error) {
	return &operatorv1.GetStatusResponse{Nodes: c.nodes}, nil
}

func TestGetListeners(t *testing.T) {
	node := func(name, state, further string) *operatorv1.NodeStatus {
		return &operatorv1.NodeStatus{Name: name, State: state, Listeners: []*fleetv1.ListenerStatus{
			{Name: "main", Listen: "[::]:443", Tls: true}, {Name: "http", Listen: further},
		}}
	}
	c := &client.Conn{OperatorClient: statusOnly{nodes: []*operatorv1.NodeStatus{
		node("n1", "ready", "127.0.0.1:80"), node("n2", "disconnected", "127.0.0.1:81"), node("n3", "left", "127.0.0.1:82"),
	}}}
	for _, tt := range []struct {
		output string
		names  []string
		want   string
	}{
		{"table", nil, "NAME  TLS  LISTEN        NODES\nmain  yes  [::]:443      n1,n2\nhttp  no   127.0.0.1:80  " +
			"n1\nhttp  no   127.0.0.1:81  n2\n"},
		{"name", nil, "main\nhttp\n"},
		{"json", []string{"main"},
			`{"listeners":[{"name":"main","tls":true,"nodes":[{"name":"n1","listen":"[::]:443"},{"name":"n2","listen":"[::]:443"}]}]}`},
	} {
		f := output.Format(tt.output)
		v, err := GetListeners(t.Context(), f, c, tt.names)
		if err != nil {
			t.Fatal(err)
		}
		var out bytes.Buffer
		if err := f.Show(&out, v); err != nil {
			t.Fatal(err)
		}
		got := out.String()
		if tt.output == "json" {
			got = strings.Join(strings.Fields(got), "")
		}
		if got != tt.want {
			t.Errorf("%s:\n%s\nwant\n%s", tt.output, got, tt.want)
		}
	}
}
