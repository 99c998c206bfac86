package site

import "encoding/json"

// searchIndex returns JavaScript that defines the URL, page and title of every heading.
func (s *site) searchIndex() ([]byte, error) {
	var headings [][3]string
	for _, name := range s.names() {
		if name == "README.md" {
			continue
		}
		p := s.pages[name]
		for _, h := range p.sections {
			headings = append(headings, [3]string{webPath(name) + "#" + h.anchor, p.title, h.title})
		}
	}
	list, err := json.Marshal(headings)
	if err != nil {
		return nil, err
	}
	return append(append([]byte("const headings = "), list...), ";\n"...), nil
}
