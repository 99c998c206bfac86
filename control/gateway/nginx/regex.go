package nginx

import "strings"

// MaxRegexBytes is the config's limit for one regex, less the room for a group around it.
const MaxRegexBytes = 1000

// JoinRegexes combines regexes into as few alternations as the limit allows.
func JoinRegexes(regexes []string) (joined []string) {
	for _, regex := range regexes {
		regex = "(?:" + regex + ")"
		if last := len(joined) - 1; last >= 0 && len(joined[last])+len(regex) < MaxRegexBytes {
			joined[last] += "|" + regex
		} else {
			joined = append(joined, regex)
		}
	}
	return joined
}

// LiteralPrefix returns the text with which all matches of a PCRE regex begin.
func LiteralPrefix(regex string) string {
	depth, inClass := 0, false
	for i := 0; i < len(regex); i++ {
		switch c := regex[i]; {
		case c == '\\':
			i++
		case inClass || c == '[':
			inClass = c != ']'
		case c == '(':
			depth++
		case c == ')':
			depth--
		case c == '|' && depth <= 0:
			return ""
		}
	}

	end := strings.IndexAny(regex, `\.+*?()|[]{}^$`)
	if end < 0 {
		return regex
	}
	if end > 0 && strings.ContainsRune("*?{", rune(regex[end])) {
		end--
	}
	return strings.ToValidUTF8(regex[:end], "")
}
