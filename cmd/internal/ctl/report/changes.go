package report

import (
	"fmt"
	"io"
	"strings"

	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/config/diff"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/source"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Change is one object that an apply creates, changes or removes.
type Change struct {
	Action  string   `json:"action"`
	Kind    string   `json:"kind"`
	Name    string   `json:"name"`
	Details []string `json:"details"`
}

var changeActions = map[operatorv1.ChangeAction]string{
	operatorv1.ChangeAction_CHANGE_ACTION_CREATED: "created",
	operatorv1.ChangeAction_CHANGE_ACTION_CHANGED: "changed",
	operatorv1.ChangeAction_CHANGE_ACTION_REMOVED: "removed",
}

func ChangeOf(m *operatorv1.Change) Change {
	details := m.GetDetails()
	if details == nil {
		details = []string{}
	}
	return Change{changeActions[m.GetAction()], m.GetKind(), m.GetName(), details}
}

func (c Change) print(to io.Writer, p output.Painter) {
	sign, color := map[string]string{"created": "+", "changed": "~", "removed": "-"}[c.Action],
		map[string]string{"created": output.Green, "changed": output.Yellow, "removed": output.Red}[c.Action]
	name := c.Name
	if c.Kind == string(model.KindListener) {
		name = model.ListenerDisplayName(name) // JSON keeps the released name
	}
	fmt.Fprintf(to, "%s %s %s %s\n", p.Paint(color, sign), c.Kind, output.Printable(name), c.Action)
	for _, detail := range c.Details {
		fmt.Fprintf(to, "    %s\n", output.Printable(detail))
	}
}

const (
	// MaxListedChanges is the maximum number of changes that are printed without summarizing.
	MaxListedChanges = 1000
	// maxChangesPerAction limits the changes printed per action if there are more than MaxListedChanges; the
	// rest are only counted. A per-action limit keeps a few removals visible among thousands of created routes.
	maxChangesPerAction = 100
)

// changeList prints changes, and summarizes long lists.
type changeList struct {
	out   io.Writer
	paint output.Painter
	all   bool // never summarize
	// complete is the maximum number of changes printed without summarizing, and perAction is the per-action
	// limit for longer lists. They default to MaxListedChanges and maxChangesPerAction.
	complete, perAction int
	pending             []Change          // buffered until the list is known to be long
	shown               map[string]int    // number printed per action; nil while the list is short
	omitted             map[[2]string]int // number omitted per kind and action
}

func newChangeList(out io.Writer, all bool) changeList {
	return changeList{
		out: out, paint: output.NewPainter(out), all: all, complete: MaxListedChanges, perAction: maxChangesPerAction,
	}
}

func (l *changeList) add(c Change) {
	if !l.all {
		c.Details = diff.SummarizeFiles(c.Details)
	}

	switch {
	case l.all:
		c.print(l.out, l.paint)
	case l.shown != nil:
		l.show(c)
	case len(l.pending) < l.complete:
		l.pending = append(l.pending, c)
	default:
		l.shown, l.omitted = map[string]int{}, map[[2]string]int{}
		for _, held := range append(l.pending, c) {
			l.show(held)
		}
		l.pending = nil
	}
}

// show prints a change, or only counts it once the limit for its action is reached.
func (l *changeList) show(c Change) {
	if l.shown[c.Action] < l.perAction {
		l.shown[c.Action]++
		c.print(l.out, l.paint)
		return
	}
	l.omitted[[2]string{c.Kind, c.Action}]++
}

// end prints the pending changes and the summary. It can be called more than once.
func (l *changeList) end() {
	for _, c := range l.pending {
		c.print(l.out, l.paint)
	}
	l.pending = nil
	var parts []string
	for _, kind := range []string{"listener", "certificate", "route"} {
		for _, action := range []string{"created", "changed", "removed"} {
			if n := l.omitted[[2]string{kind, action}]; n > 0 {
				parts = append(parts, output.Count(n, kind)+" "+action)
			}
		}
	}
	if len(parts) > 0 {
		fmt.Fprintf(l.out, "not shown: %s; use -o wide to list all\n", strings.Join(parts, ", "))
	}
	clear(l.omitted)
}

// PrintDiff prints the result of a diff. It returns ErrNegative if there are changes or errors.
func PrintDiff(f output.Format, out, errs io.Writer, from *source.Config, response *operatorv1.DiffResponse) error {
	problems := append(LocalProblems(from.Problems...), problemsOf(from, response.GetProblems()...)...)
	changes := make([]Change, 0, len(response.GetChanges()))
	for _, m := range response.GetChanges() {
		changes = append(changes, ChangeOf(m))
	}
	var err error
	if f.Structured() {
		err = f.Print(out, map[string]any{
			"revision": response.GetRevision(), "problems": problems, "changes": changes,
			"opens": openingsOf(problems),
		})
	} else {
		PrintProblems(errs, from.Name, problems)
		list := newChangeList(out, f.Wide())
		for _, change := range changes {
			list.add(change)
		}
		list.end()
		if len(changes) == 0 && !hasErrors(problems) {
			fmt.Fprintf(out, "no difference from revision %d\n", response.GetRevision())
		}
	}
	if err == nil && (len(changes) > 0 || hasErrors(problems)) {
		return ErrNegative
	}
	return err
}
