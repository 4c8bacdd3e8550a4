package highwater

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	discoveryInterval        = 30 * time.Second
	provisionalCheckInterval = time.Second
)

type checkStatus int

const (
	checkDue checkStatus = iota
	// checkProvisional has passed without a majority of the nodes, or has excluded some.
	checkProvisional
	checkConfirmed
)

// check is one run of the check, which concurrent calls share.
type check struct {
	done chan struct{}
	// err is nil if the check passed or timed out.
	err *Error
	// lastFailure explains why the check has not passed so far.
	lastFailure atomic.Pointer[failure]
}

// topology checks that the nodes belong to one cluster before the client uses them, and keeps the
// node list current. The fence alone cannot do this, because it accepts the first grant that it
// sees. That grant may come from a node that lost its disk and bootstrapped a new cluster.
type topology struct {
	timeout time.Duration
	nodes   *nodeList
	sender  sender
	fence   *fence
	// onMismatch runs if a check finds that the buffered ids may come from the wrong cluster.
	onMismatch func()

	mu           sync.Mutex
	status       checkStatus
	running      *check
	refreshAfter time.Time
	// mismatch has the reports of the last check, if it found several clusters.
	mismatch []report
	// isFenced is whether a check has failed with ErrFenced since the last one that passed.
	isFenced bool
}

// ensureChecked runs the check if it is due.
func (t *topology) ensureChecked(ctx context.Context) *Error {
	var last *failure
	for t.sender.lifetime.Err() == nil {
		t.mu.Lock()
		if t.status != checkDue {
			t.mu.Unlock()
			return nil
		}
		running := t.startCheck()
		t.mu.Unlock()
		select {
		case <-running.done:
			if running.err != nil {
				return running.err
			}
		case <-ctx.Done():
		}
		if failed := running.lastFailure.Load(); failed != nil {
			last = moreInformative(last, failed)
		}
		if ctx.Err() != nil && last != nil {
			return last.toError(ErrUnavailable).expired(ctx)
		}
		if ctx.Err() != nil {
			return t.sender.timedOut(ctx, "the nodes to report their cluster")
		}
	}
	return clientClosed()
}

// repeatCheck makes the next call run the check.
func (t *topology) repeatCheck() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.status = checkDue
}

// noteOutage records that a call found no node. An excluded node may have been repaired.
func (t *topology) noteOutage() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.status == checkProvisional {
		t.status = checkDue
	}
}

// noteSuccess refreshes the node list in the background if that is due. A failed refresh keeps the
// current list.
func (t *topology) noteSuccess(node string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.status == checkDue || time.Now().Before(t.refreshAfter) {
		return
	}
	t.scheduleRefresh()
	t.sender.resolver.retryResolvingNames()
	if t.status == checkProvisional {
		t.startCheck()
		return
	}
	go t.discover(node)
}

func (t *topology) discover(node string) {
	ctx, cancel := context.WithTimeout(t.sender.lifetime, t.timeout)
	defer cancel()
	refresh := clusterRequest
	refresh.callTimeout = t.timeout
	received, failed := t.sender.attempt(ctx, node, refresh, nil)
	if r := newReport(node, received, failed, t.fence.pinned); r.state == nodeMember && t.fence.allows(r.identity) {
		t.learnMembers(r.clusterView)
	}
}

// scheduleRefresh requires the lock.
func (t *topology) scheduleRefresh() {
	t.refreshAfter = time.Now().Add(provisionalCheckInterval)
	if t.status == checkConfirmed {
		t.refreshAfter = time.Now().Add(discoveryInterval)
	}
}

// startCheck returns the running check, and starts one if necessary. It requires the lock.
func (t *topology) startCheck() *check {
	if t.running == nil {
		t.running = &check{done: make(chan struct{})}
		go t.run(t.running)
	}
	return t.running
}

func (t *topology) run(running *check) {
	defer close(running.done)
	// No caller's context can cut the check short.
	ctx, cancel := context.WithTimeout(t.sender.lifetime, t.timeout)
	defer cancel()
	reports, isConclusive := t.sender.survey(ctx, t.nodes.known(), t.fence.pinned, &running.lastFailure)

	t.mu.Lock()
	defer t.mu.Unlock()
	var err *Error
	if isConclusive {
		err = t.apply(reports)
	}
	// All buffered ids of a pinned client are from the right cluster.
	if err != nil && err.kind == ErrFenced && t.fence.pinned == "" {
		t.status = checkDue
		// A discard drops the current refill and its error. The buffers stay empty, so one is enough.
		if !t.isFenced {
			t.onMismatch()
		}
		t.isFenced = true
	}
	running.err = err
	t.running = nil
}

// apply chooses the cluster and excludes the nodes of other clusters. It requires the lock.
func (t *topology) apply(reports []report) *Error {
	members := filter(reports, inState(nodeMember))
	chosen, err := t.choose(members, reports)
	if err != nil {
		return err
	}
	if chosen != nil {
		if err := t.fence.bind(chosen.url, chosen.identity); err != nil {
			return err
		}
		go t.learnMembers(chosen.clusterView)
	} else if rejections := filter(reports, inState(nodeUnauthenticated)); len(rejections) > 0 {
		// A wiped node rejects every token, so a rejection is final only if no node accepts the token.
		return rejections[0].failure.toError(ErrRefused)
	}
	var excluded []string
	for _, r := range reports {
		if r.state != nodeMember {
			t.nodes.demote(r.url)
		}
		isForeign := r.state == nodeMember && (chosen == nil || r.Cluster != chosen.Cluster)
		// Without another cluster, calls must reach a waiting node to report its error and to notice
		// when it is ready.
		if isForeign || r.state == nodeWaiting && chosen != nil {
			excluded = append(excluded, r.url)
		}
	}
	t.nodes.exclude(excluded)
	isComplete := len(members)+len(filter(reports, inState(nodeAnonymous))) == len(reports)
	t.status = checkProvisional
	t.isFenced = false
	if len(excluded) == 0 && (isComplete || 2*len(members) > len(reports)) {
		t.status = checkConfirmed
	}
	t.scheduleRefresh()
	return nil
}

// choose returns a node of the cluster to use, if any node reported one. It fails if the choice is
// ambiguous, and requires the lock.
func (t *topology) choose(members, reports []report) (*report, *Error) {
	if t.fence.pinned != "" {
		own := filter(members, func(r report) bool { return r.Cluster == t.fence.pinned })
		// The fence rejects any other member. Behind an anonymous address, it checks each grant.
		if len(own) > 0 || some(reports, inState(nodeAnonymous)) {
			return newest(own), nil
		}
		return newest(members), nil
	}
	// Another cluster may reuse a discovered address. The user cannot remove that address from the
	// list, so it is only excluded.
	candidates := filter(members, func(r report) bool {
		return contains(t.nodes.configured, r.url) || t.fence.allows(r.identity)
	})
	// A slow node still counts with its last report. One that is down may have been stopped.
	candidates = append(candidates, filter(t.mismatch, func(earlier report) bool {
		return some(reports, func(r report) bool { return r.url == earlier.url && r.state == nodeSlow })
	})...)
	t.mismatch = nil
	chosen := newest(candidates)
	if chosen == nil {
		return newest(members), nil
	}
	hasMoved := t.fence.hasGrantsFrom(chosen.Cluster)
	disagrees := func(r report) bool { return r.Cluster != chosen.Cluster && !(hasMoved && r.Epoch < chosen.Epoch) }
	if !some(candidates, disagrees) {
		return chosen, nil
	}
	t.mismatch = candidates
	var list []string
	for _, r := range candidates {
		list = append(list, fmt.Sprintf("%s is in %s (epoch %d)", r.url, r.Cluster, r.Epoch))
	}
	return nil, newError(ErrFenced, "the nodes belong to different clusters: %s; %s", strings.Join(list, ", "), fencedHint)
}

// newest returns the first report with the highest epoch, or nil if there is none.
func newest(reports []report) *report {
	var found *report
	for index := range reports {
		if found == nil || reports[index].Epoch > found.Epoch {
			found = &reports[index]
		}
	}
	return found
}
