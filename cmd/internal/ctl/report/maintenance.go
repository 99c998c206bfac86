package report

import (
	"context"
	"fmt"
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
		rows = append(rows, Maintenance{r.GetRoute(), output.RFC3339(r.GetUntil()), append([]string{}, r.GetAllow()...), r.GetAuthor(), output.RFC3339(r.GetSince())})
	}
	return rows
}

func ShowMaintenance(ctx context.Context, f output.Format, c *client.Conn, out io.Writer) error {
	m, err := c.ListMaintenance(ctx, &operatorv1.ListMaintenanceRequest{})
	if err != nil {
		return client.RPCError(err)
	}
	rows := MaintenanceRows(m)
	return f.Show(out, output.View{
		Value: map[string]any{"maintenance": rows},
		Names: output.NamesOf(rows, func(r Maintenance) string { return r.Route }),
		Table: func(out io.Writer) error {
			if len(rows) == 0 {
				_, err := fmt.Fprintln(out, "no route is in maintenance")
				return err
			}
			var cells [][]string
			for _, r := range rows {
				cells = append(cells, []string{r.Route, r.Until, strings.Join(r.Allow, " "), r.Author})
			}
			return output.Table(out, []string{"ROUTE", "UNTIL", "ALLOWED", "BY"}, cells)
		},
	})
}
