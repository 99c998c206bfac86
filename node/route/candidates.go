package route

// Candidates returns, in order of precedence, the values of the rules that Lookup skips only because of a
// condition on a header whose value is unknown. It allocates.
func (t *Table[T]) Candidates(host, path []byte, r Request, unknown func(header string) bool) (values []T) {
	l := lookup{request: r, host: host, path: path, budget: t.budget}
	l.onMiss = func(rule int32, c *conditions, _ int) {
		known := conditions{path: c.path, methods: c.methods, query: c.query, clients: c.clients}
		for _, h := range c.headers {
			mustBeAbsent := h.exact == nil && h.expression == nil && !h.present
			if mustBeAbsent || !unknown(h.name) {
				known.headers = append(known.headers, h)
			}
		}
		if known.firstMiss(&l) == noMiss {
			values = append(values, t.values[rule])
		}
	}
	for _, at := range t.searchOrder(host, path) {
		if t.findIn(at.hostRules, path, &l) >= 0 {
			break
		}
	}
	return values
}
