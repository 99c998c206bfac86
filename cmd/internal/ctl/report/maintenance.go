package report

import (
	"context"
	"io"
	"strings"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Maintenance is the JSON output of a route in maintenance.
type Maintenance struct {
	Route  string   `json:"route"`
	Until  string   `json:"until"`
	Allow  []string `json:"allow"`
	Author string   `json:"author"`
	Since  string   `json:"since"`
}

func MaintenanceRows(m *operatorv1.ListMaintenanceResponse) []Maintenance {
	rows := []Maintenance{}
	for _, r := range m.GetRoutes() {
		rows = append(rows, Maintenance{
			r.GetRoute(), output.RFC3339(r.GetUntil()), append([]string{}, r.GetAllow()...), r.GetAuthor(),
			output.RFC3339(r.GetSince()),
		})
	}
	return rows
}

func ShowMaintenance(ctx context.Context, f output.Format, c *client.Conn, out io.Writer) error {
	m, err := c.ListMaintenance(ctx, &operatorv1.ListMaintenanceRequest{})
	if err != nil {
		return client.RPCError(err)
	}
	rows := MaintenanceRows(m)
	name := func(r Maintenance) string { return r.Route }
	v := output.List("maintenance", rows, name, "ROUTE UNTIL ALLOWED BY", func(r Maintenance) []string {
		return []string{r.Route, r.Until, strings.Join(r.Allow, " "), r.Author}
	})
	if len(rows) == 0 {
		v.Table = output.Lines("no route is in maintenance")
	}
	return f.Show(out, v)
}
