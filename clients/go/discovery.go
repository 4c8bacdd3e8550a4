package highwater

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"strings"
	"time"
)

// The test of an advertised address runs in the background, so it may take longer than a short timeout.
const livenessTimeoutMin = 2 * time.Second

// learnMembers adds the members' advertised addresses to the node list, unless the client is
// behind a reverse proxy. That is the case if a configured URL has a path prefix, or if the
// responding node is unreachable at its advertised address.
func (t *topology) learnMembers(view clusterView) {
	// After a failover, the client needs the address of a member that it has never used.
	defer func() { t.sender.transport.track(t.nodes.known()) }()
	hasPrefix := func(node string) bool { return strings.Count(node, "/") > 2 }
	if view.Members == nil || some(t.nodes.configured, hasPrefix) {
		return
	}
	var members []string
	for _, member := range view.Members {
		node, ok := t.nodes.memberURL(member.API)
		if !ok {
			continue
		}
		if member.ID == view.Node && !contains(t.nodes.known(), node) && !t.isNodeAt(node, member.ID) {
			return
		}
		members = append(members, node)
	}
	t.nodes.learn(members)
}

// isNodeAt sends no token, because the address may belong to another server.
func (t *topology) isNodeAt(node string, id number) bool {
	ctx, cancel := context.WithTimeout(t.sender.lifetime, greater(t.timeout, livenessTimeoutMin))
	defer cancel()
	liveness := request{method: http.MethodGet, path: "/livez", cluster: t.fence.cluster(), isUnnamed: true}
	received, failed := t.sender.transport.send(ctx, node, liveness, "")
	return failed == nil && received.header.Get("Highwater-Node") == fmt.Sprint(id)
}

// memberURL returns a member's URL, unless its address would not lead to it from this machine.
func (l *nodeList) memberURL(address string) (string, bool) {
	if strings.Contains(address, "://") {
		return "", false
	}
	if usesTLS(l.configured[0]) {
		address = "https://" + address
	}
	node, ok := l.parse(address)
	return node, ok && !hostIP(node).IsUnspecified() && (!isLoopback(node) || some(l.configured, isLoopback))
}

func isLoopback(node string) bool { return hostIP(node).IsLoopback() }

// hostIP returns the address in a node's URL, or nil if it has a host name other than localhost.
func hostIP(node string) net.IP {
	host := hostOf(node)
	if host == "localhost" {
		return net.IPv6loopback
	}
	return net.ParseIP(host)
}

// hostOf returns the host name or the IP address in a URL that parseNodeURL has normalized. It does
// not allocate, because every call uses it.
func hostOf(node string) string {
	_, rest, _ := strings.Cut(node, "://")
	if strings.HasPrefix(rest, "[") {
		address, _, _ := strings.Cut(rest[1:], "]")
		return address
	}
	authority, _, _ := strings.Cut(rest, "/")
	host, _, _ := strings.Cut(authority, ":")
	return host
}
