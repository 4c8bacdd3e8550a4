package highwater

import (
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"sync"
)

const nodesMax = 64

// urlPattern matches the scheme, the host, the port and the path prefix of a node's URL.
var urlPattern = regexp.MustCompile(`(?i)^(https?)://([\w.-]+|\[[0-9a-f:.]+\])(?::(\d+))?((?:/[^/\s?#@\\,]+)*)/*$`)

// parseNodeURL normalizes a node's URL. "host:port" means HTTP, and the URL of a reverse proxy may
// have a path prefix.
func parseNodeURL(text string) (string, bool) {
	text = strings.TrimSpace(text)
	hasScheme := strings.Contains(text, "://")
	if !hasScheme {
		text = "http://" + text
	}
	parts := urlPattern.FindStringSubmatch(text)
	if _, err := url.Parse(text); err != nil || parts == nil {
		return "", false
	}
	scheme, host, port, prefix := parts[1], parts[2], parts[3], parts[4]
	// A host of digits is a bare port. These paths are a file name, a mistyped scheme or an API path.
	if strings.Trim(host, "0123456789") == "" || prefix != "" && !hasScheme || strings.HasPrefix(prefix+"/", "/v1/") {
		return "", false
	}
	if port != "" {
		if value, err := strconv.ParseUint(port, 10, 16); err != nil || value == 0 {
			return "", false
		}
		host += ":" + port
	}
	return strings.ToLower(scheme+"://"+host) + prefix, true
}

func usesTLS(node string) bool { return strings.HasPrefix(node, "https:") }

// nodeList holds the configured and the discovered nodes, and the order in which to try them.
type nodeList struct {
	configured []string
	// defaultsToTLS is whether an address without a scheme means HTTPS, except on loopback. A client
	// with a token or a CA uses plain HTTP only there, or if the user has written http://.
	defaultsToTLS bool

	mu sync.Mutex
	// order has all nodes, the preferred one first. It is replaced, never modified.
	order []string
	// excluded has the nodes of other clusters, and those that wait for a restore.
	excluded []string
}

func newNodeList(config Config) (*nodeList, *Error) {
	urls := config.URLs
	if len(urls) < 1 || len(urls) > nodesMax {
		return nil, newError(ErrInvalid, "got %d node URLs; use 1 to %d, such as %s", len(urls), nodesMax, defaultURL)
	}
	// The error shows no URL, because a comma in a password spreads it over several.
	if some(urls, func(text string) bool { return strings.Contains(text, "@") }) {
		return nil, newError(ErrInvalid, "a URL with a user name or password is not a valid node URL; use a token instead")
	}
	lacksHTTP := func(text string) bool { return !strings.HasPrefix(strings.ToLower(strings.TrimSpace(text)), "http://") }
	l := &nodeList{defaultsToTLS: config.hasCredentials() && some(urls, lacksHTTP)}
	for _, text := range urls {
		node, ok := l.parse(text)
		if !ok {
			shown := tokenPattern.ReplaceAllString(text, "hwt_***")
			return nil, newError(ErrInvalid, "%q is not a valid node URL; use http://host:port or https://host:port", shown)
		}
		l.configured = union(l.configured, []string{node})
	}
	l.order = l.configured
	return l, nil
}

// parse normalizes a URL, and chooses the scheme if it has none.
func (l *nodeList) parse(text string) (string, bool) {
	node, ok := parseNodeURL(text)
	if ok && l.defaultsToTLS && !strings.Contains(text, "://") && !isLoopback(node) {
		return parseNodeURL("https://" + strings.TrimSpace(text))
	}
	return node, ok
}

// union returns a new list with the nodes of both lists, in order and without duplicates.
func union(first, second []string) []string {
	both := append([]string(nil), first...)
	for _, node := range second {
		if !contains(both, node) {
			both = append(both, node)
		}
	}
	return both
}

func (l *nodeList) known() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.order
}

func (l *nodeList) usable() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	if usable := filter(l.order, func(node string) bool { return !contains(l.excluded, node) }); len(usable) > 0 {
		return usable
	}
	return l.order
}

// prefer moves a node that served a call to the front of the order.
func (l *nodeList) prefer(node string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.order[0] != node && contains(l.order, node) {
		l.order = union([]string{node}, l.order)
	}
}

// demote moves a node that failed or is silent to the end of the order.
func (l *nodeList) demote(node string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if contains(l.order, node) {
		l.order = append(filter(l.order, func(other string) bool { return other != node }), node)
	}
}

func (l *nodeList) exclude(nodes []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.excluded = nodes
}

// learn replaces the discovered nodes. Nodes that remain keep their order.
func (l *nodeList) learn(members []string) {
	current := union(l.configured, members)
	current = current[:lesser(len(current), nodesMax)]
	l.mu.Lock()
	defer l.mu.Unlock()
	l.order = union(filter(l.order, func(node string) bool { return contains(current, node) }), current)
}
