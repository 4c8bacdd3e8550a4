// Package highwater is the Go client of Highwater, a replicated service that hands out unique,
// ordered integer ids. The client leases ranges in advance and serves ids from memory.
//
// Create one [Client] per process with [New], get a handle with [Client.Sequence], and take ids
// with [Sequence.Next]. Tests can use a [FakeCluster] instead of real nodes.
package highwater

import (
	"container/list"
	"context"
	"encoding/json"
	"log"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// Version is the release of this module.
const Version = "0.14.2"

// Client is a client of one cluster. It is safe for concurrent use.
type Client struct {
	timeout       time.Duration
	bounds        bounds
	onRefillError func(sequence string, err error)
	fence         *fence
	caller        *caller
	slots         slots
	// now is the clock for rates, limits and pauses, which tests replace. Ages use the real clock.
	now func() time.Time
	// stop ends the lifetime of all background work.
	stop     context.CancelFunc
	discards atomic.Uint64

	mu      sync.Mutex
	handles map[string]*Sequence
}

// New validates the configuration and returns a client, which connects on its first call.
func New(config Config) (*Client, error) {
	config, err := config.withEnvironment()
	if err != nil {
		return nil, err
	}
	client, err := newClient(config, newHTTPTransport)
	return client, public(err)
}

func newClient(config Config, newTransport func(*resolver, Config) (transport, *Error)) (*Client, *Error) {
	config, err := config.checked()
	if err != nil {
		return nil, err
	}
	nodes, err := newNodeList(config)
	if err != nil {
		return nil, err
	}
	config.URLs = nodes.configured
	c := &Client{timeout: config.Timeout, onRefillError: config.OnRefillError, now: time.Now, handles: map[string]*Sequence{}}
	defaults := SequenceOptions{RangeMin: config.RangeMin, RangeMax: config.RangeMax, MaxAge: config.MaxAge, Reserve: config.Reserve}
	if c.bounds, err = defaultBounds.with(defaults); err != nil {
		return nil, err
	}
	s := sender{hedgeDelayMax: hedgeDelayMax, rejectionGrace: rejectionGrace, nodes: nodes, outage: new(atomic.Pointer[failure])}
	if s.token, err = load(func() (string, *Error) { return readToken(config.Token, config.TokenFile) }); err != nil {
		return nil, err
	}
	s.lifetime, c.stop = context.WithCancel(context.Background())
	s.resolver = newResolver(s.lifetime)
	if s.transport, err = newTransport(s.resolver, config); err != nil {
		c.stop()
		return nil, err
	}
	if c.onRefillError == nil {
		c.onRefillError = func(sequence string, err error) { log.Printf("cannot refill sequence %s: %v", sequence, err) }
	}
	c.slots.pause = sleep
	c.fence = &fence{pinned: config.ClusterID, sequences: map[string]*list.Element{}}
	s.fence = c.fence
	t := &topology{timeout: c.timeout, nodes: nodes, sender: s, fence: c.fence, onMismatch: c.dropAll}
	c.caller = &caller{sender: s, topology: t, firstAttempts: make(chan struct{}, firstAttemptsMax)}
	return c, nil
}

// Sequence returns the handle for a sequence, without a request. Every call returns the same
// handle until it is closed.
func (c *Client) Sequence(name string) (*Sequence, error) {
	return c.SequenceWith(name, SequenceOptions{})
}

// SequenceWith is like [Client.Sequence], but overrides the client's configuration. It fails if the
// handle is already open with other options.
func (c *Client) SequenceWith(name string, options SequenceOptions) (*Sequence, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.isLive() {
		return nil, clientClosed()
	}
	if open := c.handles[name]; open != nil {
		if wanted, err := open.bounds.with(options); err != nil {
			return nil, err
		} else if wanted.maxAge != open.bounds.maxAge {
			return nil, newError(ErrInvalid, "sequence %s is already open with another MaxAge; close it first", name)
		} else if wanted.reserve != open.bounds.reserve {
			return nil, newError(ErrInvalid, "sequence %s is already open with another Reserve; close it first", name)
		} else if wanted != open.bounds {
			const format = "sequence %s is already open with ranges of %d to %d ids; close it first"
			return nil, newError(ErrInvalid, format, name, open.bounds.min, open.bounds.max)
		}
		return open, nil
	}
	if err := checkName(name); err != nil {
		return nil, err
	}
	wanted, err := c.bounds.with(options)
	if err != nil {
		return nil, err
	}
	c.handles[name] = &Sequence{client: c, name: name, bounds: wanted, sizer: newSizer(wanted), reserve: newReserve(wanted.reserve)}
	return c.handles[name], nil
}

// Lease leases exactly count ids from the cluster, bypassing the buffer.
func (c *Client) Lease(ctx context.Context, sequence string, count int) (Grant, error) {
	discards := c.discards.Load()
	grant, err := c.leaseExactly(ctx, sequence, count, "")
	if err == nil && discards != c.discards.Load() {
		// A copy of this process may have retried with the same key, and received the same grant.
		return Grant{}, newError(ErrUnknownOutcome, "Discard dropped the lease in flight; lease again")
	}
	return grant, public(err)
}

// LeaseWithKey is like [Client.Lease] with your own idempotency key. The same lease with the same
// key returns the same range for up to 10 minutes.
func (c *Client) LeaseWithKey(ctx context.Context, sequence string, count int, key string) (Grant, error) {
	if !keyPattern.MatchString(key) {
		const hint = "use 1 to 255 printable ASCII characters, without a space at either end"
		return Grant{}, newError(ErrInvalid, "%q is not a valid idempotency key; %s", key, hint)
	}
	grant, err := c.leaseExactly(ctx, sequence, count, key)
	return grant, public(err)
}

func (c *Client) leaseExactly(ctx context.Context, name string, count int, key string) (Grant, *Error) {
	if err := checkName(name); err != nil {
		return Grant{}, err
	}
	if err := checkCount("count", count, leaseCountMax); err != nil {
		return Grant{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	return c.lease(ctx, name, uint64(count), call{request: request{key: key}})
}

// CreateSequence creates a sequence. It also succeeds if the sequence exists with the same
// settings. If the call may have recreated a retired sequence, the client drops its buffered ids.
// Use it in setup programs and tests, not when an application starts.
func (c *Client) CreateSequence(ctx context.Context, name string, settings ...Setting) error {
	if err := checkName(name); err != nil {
		return err
	}
	fields := map[string]any{}
	for _, setting := range settings {
		fields[setting.field] = setting.value
	}
	body, invalid := json.Marshal(fields)
	if invalid != nil {
		return newError(ErrInvalid, "cannot encode the settings: %v", invalid)
	}
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	isUnknown := false
	create := request{method: http.MethodPut, path: sequencePath(name), sequence: name, body: body}
	received, err := c.caller.call(ctx, call{request: create, onUnknown: func() { isUnknown = true }})
	if received.status == http.StatusCreated || isUnknown {
		c.dropBuffer(name)
	}
	return public(err)
}

// Discard does the same as [Sequence.Discard] for every handle, and fails each [Client.Lease] in
// flight. After a process is restored from a memory snapshot, call it before taking any id. The
// process then shares no id, idempotency key or connection with other copies of the snapshot.
func (c *Client) Discard() {
	c.caller.sender.transport.disconnect()
	c.discards.Add(1)
	c.dropAll()
}

// Close closes all handles, stops the background work and disconnects. Other calls in flight stop
// after their current attempts. Close always returns nil.
func (c *Client) Close() error {
	c.stop()
	for _, handle := range c.openHandles() {
		handle.Close()
	}
	c.caller.sender.transport.disconnect()
	return nil
}

func (c *Client) isLive() bool { return c.caller.sender.lifetime.Err() == nil }

func (c *Client) dropBuffer(name string) {
	c.fence.forgetCache(name)
	c.mu.Lock()
	open := c.handles[name]
	c.mu.Unlock()
	if open != nil {
		open.drop()
	}
}

func (c *Client) dropAll() {
	for _, handle := range c.openHandles() {
		handle.drop()
	}
}

func (c *Client) openHandles() []*Sequence {
	c.mu.Lock()
	defer c.mu.Unlock()
	handles := make([]*Sequence, 0, len(c.handles))
	for _, handle := range c.handles {
		handles = append(handles, handle)
	}
	return handles
}

func (c *Client) forget(handle *Sequence) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.handles[handle.name] == handle {
		delete(c.handles, handle.name)
	}
}
