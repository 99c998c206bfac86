package report

import (
	"cmp"
	"context"
	"errors"
	"io"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// ErrNoServices is returned if a control node does not support services.
var ErrNoServices = errors.New("services require version 0.3.0 on every control node")

type serviceOutput struct {
	Name    string         `json:"name"`
	Members []memberOutput `json:"members"`
	Routes  []string       `json:"routes,omitempty"`
}

type memberOutput struct {
	Address   string `json:"address"`
	Source    string `json:"source"`
	State     string `json:"state,omitempty"` // omitted if active
	Node      string `json:"node,omitempty"`
	Container string `json:"container,omitempty"`
	Expires   string `json:"expires,omitempty"`
}

// GetServices returns the services and their members.
func GetServices(ctx context.Context, f output.Format, c *client.Conn, names []string) (output.View, error) {
	stream, err := c.ListServices(ctx, &operatorv1.ListServicesRequest{})
	rows, err := client.ReceiveRows(stream, err, (*operatorv1.ListServicesResponse).GetServices)
	if status.Code(err) == codes.Unimplemented {
		return output.View{}, ErrNoServices
	}
	if err != nil {
		return output.View{}, client.RPCError(err)
	}
	services := []serviceOutput{}
	for _, row := range rows {
		s := serviceOutput{Name: row.GetName(), Members: []memberOutput{}, Routes: row.GetRoutes()}
		for _, m := range row.GetMembers() {
			s.Members = append(s.Members, memberOutput{
				m.GetAddress(), m.GetSource(), strings.TrimPrefix(m.GetState(), "active"), m.GetNode(), m.GetContainer(),
				output.RFC3339(m.GetExpires()),
			})
		}
		services = append(services, s)
	}
	services, err = selectByName("service", services, names, func(s serviceOutput, name string) bool { return s.Name == name })
	return output.View{
		Value: map[string]any{"services": services},
		Names: output.NamesOf(services, func(s serviceOutput) string { return s.Name }),
		Table: func(out io.Writer) error { return serviceTable(f, out, services) },
	}, err
}

func serviceTable(f output.Format, out io.Writer, services []serviceOutput) error {
	var rows [][]string
	for _, s := range services {
		routes := output.JoinList(s.Routes, f.Wide())
		if len(s.Members) == 0 {
			rows = append(rows, []string{s.Name, "", "no members", "", "", routes})
		}
		for _, m := range s.Members {
			source := m.Source
			if m.Node != "" {
				source += " " + m.Node + "/" + m.Container
			}
			rows = append(rows, []string{s.Name, m.Address, cmp.Or(m.State, "active"), source, m.Expires, routes})
		}
	}
	return output.Table(out, strings.Fields("SERVICE ADDRESS STATE SOURCE EXPIRES ROUTES"), rows)
}
