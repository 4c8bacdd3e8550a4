package highwater

import "net"

// connection is a connection to a node that remembers the source of its address.
type connection struct {
	net.Conn
	address net.IPAddr
	source  resolution
}

// lookupErr explains why the connection is at a last address. It returns nil if the address came from
// a fresh answer, or if a later answer has it.
func (c *connection) lookupErr() error {
	if answer := c.source.laterAnswer(); answer != nil && answer.has(c.address) {
		return nil
	}
	return c.source.lookupErr
}

// isOutdated reports whether the connection was opened to a last address that a later answer lacks.
// One to a fresh answer stays valid, because DNS may return rotating subsets.
func (c *connection) isOutdated() bool {
	answer := c.source.laterAnswer()
	return answer != nil && !answer.has(c.address)
}
