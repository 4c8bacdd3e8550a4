package highwater

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"math/bits"
	"net/http"
	"strconv"
)

// contendedDivisor shrinks a lease that competes with other workers for a rate quota.
const contendedDivisor = 4

// sizeCodes are the errors that a smaller lease may avoid.
var sizeCodes = []string{"quota", "invalid_count", "exhausted"}

// Grant is a leased range: Count ids from First to Last inclusive, in steps of Increment. The
// cluster never grants these ids again.
type Grant struct {
	Sequence  string `json:"sequence"`
	First     uint64 `json:"first"`
	Last      uint64 `json:"last"`
	Count     uint64 `json:"count"`
	Increment uint64 `json:"increment"`
	// Cluster is the id of the cluster that granted the range.
	Cluster string `json:"cluster"`
	// Epoch is the cluster's epoch, which a restore raises.
	Epoch uint64 `json:"epoch"`

	cached bool
}

func sequencePath(name string) string { return "/v1/sequences/" + name }

// newKey reads the kernel's generator each time, so copies of a process get different keys.
func newKey() (string, *Error) {
	var random [16]byte
	if _, err := rand.Read(random[:]); err != nil {
		return "", newError(ErrUnavailable, "cannot generate an idempotency key: %v", err).causedBy(err)
	}
	return hex.EncodeToString(random[:]), nil
}

// lease leases exactly count ids through the fence. The rules may have the user's key. No caller
// learns of a repeat while the handle still has ids of that sequence.
func (c *Client) lease(ctx context.Context, name string, count uint64, rules call) (Grant, *Error) {
	grant, err := c.requestGrant(ctx, name, count, rules)
	if err != nil && c.fence.repeat(name) != nil {
		c.dropBuffer(name)
	}
	return grant, err
}

func (c *Client) requestGrant(ctx context.Context, name string, count uint64, rules call) (Grant, *Error) {
	if err := c.fence.repeat(name); err != nil {
		return Grant{}, err
	}
	_, past := c.fence.snapshot(name)
	hasOwnKey := rules.key != ""
	// A key would force a cached sequence to commit every lease.
	if !hasOwnKey && !past.cached {
		var err *Error
		if rules.key, err = newKey(); err != nil {
			return Grant{}, err
		}
	}
	rules.method = http.MethodPost
	rules.path = sequencePath(name) + "/leases"
	rules.sequence = name
	rules.body = fmt.Appendf(nil, `{"count":%d}`, count)
	received, err := c.caller.call(ctx, rules)
	if err != nil {
		// A cluster never forgets a sequence. The node's hint to create it would repeat a counter's ids.
		if past.highest.isSet && err.Code == "unknown_sequence" {
			c.caller.topology.repeatCheck()
			err.message = fmt.Sprintf("sequence %s no longer exists, so the node is in another cluster; %s", name, fencedHint)
		}
		return Grant{}, err
	}
	grant, ok := parseGrant(received.body)
	if !ok || grant.Sequence != name || grant.Count != count {
		return Grant{}, newError(ErrUnknownOutcome, "a node returned an invalid grant; check any proxy in between")
	}
	// A grant from a restored or foreign cluster means that some nodes must be excluded.
	if cluster, _ := c.fence.snapshot(name); cluster != "" && cluster != grant.Cluster {
		c.caller.topology.repeatCheck()
	}
	highest := past.highest
	if hasOwnKey && received.header.Get("Idempotency-Replayed") != "" {
		// The original range of the user's key may be below later grants.
		highest = mark{}
	}
	if err := c.fence.accept(grant, highest); err != nil {
		return Grant{}, err
	}
	return grant, nil
}

func isGrant(text []byte) bool {
	_, ok := parseGrant(text)
	return ok
}

func parseGrant(text []byte) (Grant, bool) {
	var body struct {
		identity
		Sequence         string
		First, Last      *number
		Count, Increment number
		Cached           bool
	}
	if json.Unmarshal(text, &body) != nil || body.First == nil || body.Last == nil || !body.isValid() {
		return Grant{}, false
	}
	grant := Grant{
		Sequence: body.Sequence, Cluster: body.Cluster, Epoch: uint64(body.Epoch), cached: body.Cached,
		First: uint64(*body.First), Last: uint64(*body.Last), Count: uint64(body.Count), Increment: uint64(body.Increment),
	}
	overflow, width := bits.Mul64(grant.Count-1, grant.Increment)
	return grant, grant.Increment != 0 && overflow == 0 && grant.First <= grant.Last && grant.Last-grant.First == width
}

// leaseUpTo leases count ids, or fewer if a limit, a quota or the end of the sequence requires it.
// It also returns the largest lease that the cluster allows, or 0 if it met no such limit.
func (c *Client) leaseUpTo(ctx context.Context, name string, count uint64, kind refillKind, rules call) (Grant, uint64, *Error) {
	rules.callTimeout = timeLeft(ctx)
	isUnknown := false
	rules.onUnknown = func() { isUnknown = true }
	grant, limit, err := c.shrinkUntilGranted(ctx, name, count, kind, rules)
	if err != nil && isUnknown && (err.kind == ErrRefused || err.kind == ErrUnavailable) {
		unknown := *err
		unknown.kind = ErrUnknownOutcome
		return Grant{}, limit, &unknown
	}
	return grant, limit, err
}

func (c *Client) shrinkUntilGranted(ctx context.Context, name string, count uint64, kind refillKind, rules call) (Grant, uint64, *Error) {
	rules.isOptional = kind == topUp
	rules.yieldsTo = func(p *problem, earlierFailures int) bool {
		// A top-up must not compete for a rate quota with workers that need ids now.
		if kind == topUp && p.Code == "quota" {
			return true
		}
		if count == 1 {
			return false
		}
		if !p.Retryable {
			return contains(sizeCodes, p.Code)
		}
		// A smaller lease is better than a wait if this one exceeds a second's quota, or if other
		// workers used the quota first.
		rate := quotaRate(p)
		return rate != 0 && (rate < count || earlierFailures > 0)
	}
	var limit uint64
	for {
		grant, err := c.lease(ctx, name, count, rules)
		if err == nil || err.kind != ErrRefused || count == 1 {
			return grant, limit, err
		}
		// Each case returns or lowers the count, so the loop ends.
		rate := quotaRate(err.problem)
		switch {
		case rate >= count && kind == topUp:
			return Grant{}, limit, err
		case rate == 0 && kind == topUp && err.Code == "quota" && err.problem.Retryable:
			// A smaller lease does not avoid a limit on requests.
			return Grant{}, limit, err
		case rate >= count:
			count = (count + contendedDivisor - 1) / contendedDivisor
		case err.Code == "quota":
			if rate == 0 {
				rate = uint64(err.problem.LeaseMax)
			}
			count = below(count, rate)
			limit = count
		case err.Code == "invalid_count" || err.Code == "exhausted":
			maxLease, remaining, showErr := c.headroom(ctx, name, count, rules)
			if showErr != nil {
				return Grant{}, limit, showErr
			} else if remaining == 0 {
				return Grant{}, limit, err
			} else if maxLease < count {
				limit = maxLease
			}
			count = below(count, lesser(maxLease, remaining))
		default:
			return Grant{}, limit, err
		}
	}
}

// below returns the reported limit if it explains why count was rejected, and otherwise half.
func below(count, reported uint64) uint64 {
	if reported > 0 && reported < count {
		return reported
	}
	return count / 2
}

// headroom returns a sequence's max_lease and its remaining ids, after it rejected count ids.
func (c *Client) headroom(ctx context.Context, name string, count uint64, lease call) (uint64, uint64, *Error) {
	show := request{method: http.MethodGet, path: sequencePath(name), sequence: name, isOptional: lease.isOptional}
	show.callTimeout = lease.callTimeout
	state, err := c.read(ctx, call{request: show, onProblem: lease.onProblem})
	// The last ids of a cached sequence are reserved, and do not count as remaining.
	if state.remaining == 0 && state.isCached {
		state.remaining = count / 2
	}
	return state.maxLease, state.remaining, err
}

// sequenceState is the part of a sequence that limits leases and the reserve.
type sequenceState struct {
	maxLease, remaining   uint64
	isCached, isTimeBased bool
}

// readLocally reads a sequence for the reserve without a quorum, so the result may be stale.
func (c *Client) readLocally(ctx context.Context, name string, isAbandoned func() bool) (sequenceState, *Error) {
	show := request{method: http.MethodGet, path: sequencePath(name), sequence: name, isLocal: true, isOptional: true}
	return c.read(ctx, call{request: show, isAbandoned: isAbandoned})
}

func (c *Client) read(ctx context.Context, show call) (sequenceState, *Error) {
	if show.isOptional {
		show.yieldsTo = func(p *problem, _ int) bool { return p.Code == "quota" }
	}
	received, err := c.caller.call(ctx, show)
	if err != nil {
		return sequenceState{}, err
	}
	var state struct {
		MaxLease number `json:"max_lease"`
		Cache    number
		Time     any
		// A sequence from 0 to 2^64 - 1 has more ids than a uint64 can count.
		Remaining json.Number
	}
	if json.Unmarshal(received.body, &state) != nil || state.MaxLease == 0 {
		return sequenceState{}, newError(ErrUnavailable, "a node returned an invalid sequence; check any proxy in between")
	}
	remaining := parseRemaining(state.Remaining.String())
	return sequenceState{
		maxLease: uint64(state.MaxLease), remaining: remaining, isCached: state.Cache > 0, isTimeBased: state.Time != nil,
	}, nil
}

func parseRemaining(digits string) uint64 {
	remaining, _ := strconv.ParseUint(digits, 10, 64) // An overflow gives the maximum.
	return remaining
}

// quotaRate returns the ids per second of the rate quota that caused a problem, or 0.
func quotaRate(p *problem) uint64 {
	if p == nil || p.Code != "quota" {
		return 0
	}
	return uint64(p.IDsPerSecond)
}
