package highwater

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"
)

// FakeClusterID is the id of every [FakeCluster].
const FakeClusterID = "ffffffffffffffffffffffffffffffff"

// Fault is a failure that a [FakeCluster] injects.
type Fault int

const (
	// FaultNone is normal service.
	FaultNone Fault = iota
	// FaultUnreachable makes connections fail, so requests are not applied.
	FaultUnreachable
	// FaultResponsesLost applies requests, but loses their responses.
	FaultResponsesLost
	// FaultHang makes requests time out without being applied.
	FaultHang
)

// FakeCluster is an in-memory cluster for tests. It replaces only the network, so buffers, retries
// and idempotency keys work as in production. The zero value is a cluster without sequences. It is
// safe for concurrent use.
type FakeCluster struct {
	mu        sync.Mutex
	fault     Fault
	leases    int
	sequences map[string]*fakeSequence
	keys      map[string]fakeReplay
}

type fakeSettings struct {
	Start     number     `json:"start"`
	Increment number     `json:"increment"`
	MaxValue  number     `json:"max_value"`
	Cache     number     `json:"cache"`
	MaxLease  number     `json:"max_lease"`
	Time      fakeLayout `json:"-"`
}

// fakeLayout is the layout of a time-based sequence. Its zero value stands for a counter.
type fakeLayout struct{ sinceMS, shift uint64 }

var fakeLayouts = map[string]fakeLayout{"js": {1735689600000, 12}, "snowflake": {1288834974657, 22}, "tso": {0, 18}}

func (l *fakeLayout) UnmarshalText(text []byte) (err error) {
	if *l = fakeLayouts[string(text)]; l.shift == 0 {
		_, err = fmt.Sscanf(string(text)+"\n", "%d:%d\n", &l.sinceMS, &l.shift)
	}
	if l.shift < 12 || l.shift > 22 || l.sinceMS > uint64(time.Now().UnixMilli()) {
		return fmt.Errorf("invalid time layout %q", text)
	}
	return err
}

type fakeSequence struct {
	fakeSettings
	// Remaining is the number of ids from next on. It is 1 too low if they are all 2^64 integers.
	Remaining number `json:"remaining"`
	next      number
	// Layout is Time as a node reports it, or nil for a counter.
	Layout map[string]uint64 `json:"time,omitempty"`
}

// skipToClock skips the ids of a time-based sequence that lie in the past.
func (s *fakeSequence) skipToClock() {
	floor := number((uint64(time.Now().UnixMilli()) - s.Time.sinceMS) << s.Time.shift)
	if s.Time.shift > 0 && s.next <= floor {
		skipped := lesser((floor-s.next)/s.Increment+1, s.Remaining)
		s.next += skipped * s.Increment
		s.Remaining -= skipped
	}
}

type fakeReplay struct {
	request string
	body    []byte
}

// NewClient returns a client of this cluster. It ignores [Config.URLs] and the environment.
func (f *FakeCluster) NewClient(config Config) (*Client, error) {
	config.URLs = []string{"http://fake-cluster.invalid"}
	client, err := newClient(config, func(*resolver, Config) (transport, *Error) { return f, nil })
	return client, public(err)
}

// SetFault applies a fault to all later requests.
func (f *FakeCluster) SetFault(fault Fault) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.fault = fault
}

// Leases returns the number of granted leases, excluding replays of an idempotency key.
func (f *FakeCluster) Leases() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.leases
}

func (f *FakeCluster) disconnect() {}

func (f *FakeCluster) track([]string) {}

func (f *FakeCluster) leave(string, net.IPAddr) {}

func (f *FakeCluster) send(ctx context.Context, _ string, r request, _ string) (response, *failure) {
	// The check of the nodes is exempt, so that a fault affects a client's first call like any other.
	if r.path == clusterRequest.path {
		return fakeResponse(http.StatusOK, identity{FakeClusterID, 1}), nil
	}
	var received response
	f.mu.Lock()
	fault := f.fault
	if fault == FaultNone || fault == FaultResponsesLost {
		received = f.serve(r)
	}
	f.mu.Unlock()
	failed := &failure{kind: maybeApplied, message: "the fake cluster injected a fault", hint: "call SetFault(FaultNone)"}
	switch fault {
	case FaultNone:
		return received, nil
	case FaultUnreachable:
		failed.kind = notApplied
	case FaultHang:
		<-ctx.Done()
	}
	return response{}, failed
}

func (f *FakeCluster) serve(r request) response {
	if f.sequences == nil {
		f.sequences = map[string]*fakeSequence{}
		f.keys = map[string]fakeReplay{}
	}
	name := strings.Split(r.path, "/")[3]
	sequence := f.sequences[name]
	fingerprint := r.path + string(r.body)
	replay, isReplay := f.keys[r.key]
	switch {
	case r.method == http.MethodPut:
		return f.create(name, r.body)
	case isReplay && replay.request == fingerprint:
		return response{status: http.StatusCreated, header: http.Header{"Idempotency-Replayed": {"true"}}, body: replay.body}
	case isReplay:
		return fakeRejection(http.StatusUnprocessableEntity, "key_reused", "the key was already used for a different request")
	case sequence == nil:
		return fakeRejection(http.StatusNotFound, "unknown_sequence", "the sequence does not exist")
	case r.method == http.MethodGet:
		return fakeResponse(http.StatusOK, sequence)
	}
	granted := f.lease(name, sequence, r.body)
	if r.key != "" && granted.status == http.StatusCreated {
		f.keys[r.key] = fakeReplay{fingerprint, granted.body}
	}
	return granted
}

func (f *FakeCluster) create(name string, body []byte) response {
	var timed struct{ Time fakeLayout }
	invalid := json.Unmarshal(body, &timed)
	s := fakeSettings{Start: 1, Increment: 1, MaxValue: 1<<53 - 1, MaxLease: 1_000_000, Time: timed.Time}
	if s.Time.shift > 0 && s.Time != fakeLayouts["js"] {
		s.MaxValue = math.MaxInt64
	}
	if invalid != nil || json.Unmarshal(body, &s) != nil || s.Increment == 0 || s.MaxLease == 0 || s.MaxValue < s.Start {
		return fakeRejection(http.StatusBadRequest, "invalid_body", "the settings are invalid")
	}
	if existing := f.sequences[name]; existing != nil && existing.fakeSettings == s {
		return fakeResponse(http.StatusOK, existing)
	} else if existing != nil {
		return fakeRejection(http.StatusConflict, "sequence_exists", "the sequence already exists with different settings")
	}
	steps := (s.MaxValue - s.Start) / s.Increment
	f.sequences[name] = &fakeSequence{fakeSettings: s, Remaining: greater(steps, steps+1), next: s.Start}
	if s.Time.shift > 0 {
		f.sequences[name].Layout = map[string]uint64{"since_ms": s.Time.sinceMS, "shift": s.Time.shift}
	}
	return fakeResponse(http.StatusCreated, f.sequences[name])
}

func (f *FakeCluster) lease(name string, s *fakeSequence, body []byte) response {
	var wanted struct{ Count number }
	if json.Unmarshal(body, &wanted) != nil || wanted.Count > s.MaxLease {
		return fakeRejection(http.StatusBadRequest, "invalid_count", fmt.Sprintf("max_lease is %d", s.MaxLease))
	}
	s.skipToClock()
	if wanted.Count > s.Remaining {
		return fakeRejection(http.StatusConflict, "exhausted", fmt.Sprintf("only %d ids remain", s.Remaining))
	}
	first := s.next
	s.next += wanted.Count * s.Increment
	s.Remaining -= wanted.Count
	f.leases++
	return fakeResponse(http.StatusCreated, map[string]any{
		"sequence": name, "first": first, "last": s.next - s.Increment, "count": wanted.Count,
		"increment": s.Increment, "cluster": FakeClusterID, "epoch": 1, "cached": s.Cache > 0,
	})
}

func fakeResponse(status int, body any) response {
	text, _ := json.Marshal(body) // Strings, integers and booleans always encode.
	return response{status: status, body: text}
}

func fakeRejection(status int, code, detail string) response {
	return fakeResponse(status, problem{Code: code, Outcome: OutcomeNotApplied, Detail: detail})
}
