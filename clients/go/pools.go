package highwater

import (
	"net"
	"net/http"
	"sync"
)

// pools has a connection pool per node, because net/http can close only all idle connections of a
// pool. A closed pool is never used again, because a connection that is in use would return to it.
type pools struct {
	// create returns a pool whose connections try the avoided address last.
	create func(avoided net.IPAddr) *http.Transport

	mu     sync.Mutex
	byNode map[string]*http.Transport
}

func (p *pools) get(node string) *http.Transport {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.byNode[node] == nil {
		p.byNode[node] = p.create(net.IPAddr{})
	}
	return p.byNode[node]
}

// replace closes a node's pool, and creates one that avoids this address.
func (p *pools) replace(node string, avoided net.IPAddr) {
	p.mu.Lock()
	old := p.byNode[node]
	p.byNode[node] = p.create(avoided)
	p.mu.Unlock()
	if old != nil {
		old.CloseIdleConnections()
	}
}

// keepOnly closes the pools of all other nodes.
func (p *pools) keepOnly(nodes []string) {
	var removed []*http.Transport
	p.mu.Lock()
	for node, pool := range p.byNode {
		if !contains(nodes, node) {
			removed = append(removed, pool)
			delete(p.byNode, node)
		}
	}
	p.mu.Unlock()
	for _, pool := range removed {
		pool.CloseIdleConnections()
	}
}
