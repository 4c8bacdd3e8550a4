package highwater

// This file tracks whether DNS has confirmed a URL after a refusal, and chooses the node at which a
// call starts if DNS has news. The state outlives a call, because a lookup can take longer.

import (
	"context"
	"time"
)

// takeRefusal returns and forgets the time of a node's first unconfirmed refusal, or the zero time.
// Only another refusal restores it, so an old answer cannot confirm a much later refusal.
func (r *resolver) takeRefusal(node string) time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	record := r.hosts[hostOf(node)]
	if record == nil {
		return time.Time{}
	}
	since := record.refusedSince[node]
	delete(record.refusedSince, node)
	return since
}

// confirm returns nil if a lookup has succeeded since the refusals at the node's last addresses began,
// or does so within the refresh wait. since is the result of takeRefusal before the refused attempt.
func (r *resolver) confirm(ctx context.Context, node string, since time.Time) error {
	since = r.noteRefusal(node, since)
	if !r.hasAnswerSince(node, since) {
		host := hostOf(node)
		record, current := r.start(host)
		current.awaitAtMost(ctx, refreshWait(timeLeft(ctx)))
		if !record.hasSucceededAfter(since) {
			return current.failure(host)
		}
	}
	r.takeRefusal(node)
	return nil
}

// noteRefusal records and returns the time of the node's first unconfirmed refusal, which is now if
// since is zero. It keeps the earliest time of concurrent attempts.
func (r *resolver) noteRefusal(node string, since time.Time) time.Time {
	if since.IsZero() {
		since = time.Now()
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	record := r.hosts[hostOf(node)]
	if record == nil {
		return since
	}
	if other, ok := record.refusedSince[node]; !ok || since.Before(other) {
		record.refusedSince[node] = since
	}
	return since
}

// hasAnswerSince reports whether a lookup of the node's name has succeeded after a refusal. The zero
// time stands for no refusal.
func (r *resolver) hasAnswerSince(node string, since time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	record := r.hosts[hostOf(node)]
	return !since.IsZero() && record != nil && record.hasSucceededAfter(since)
}

// firstNode returns the usable node at which a call starts. That is normally the first one.
func (r *resolver) firstNode(usable, configured []string) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	// The confirmation came too late for the refused call, and no other call may reach this URL.
	for _, node := range configured {
		if r.isConfirmed(node) && contains(usable, node) {
			return node
		}
	}
	record := r.hosts[hostOf(usable[0])]
	if record == nil || !record.hasFailed.Load() || contains(configured, usable[0]) {
		return usable[0]
	}
	// The operator may have deleted the old cluster's names. A faulty node must not delay every call.
	for _, node := range union(configured, usable) {
		if r.resolves(node) && contains(usable, node) && !contains(r.tried, node) {
			r.tried = append(r.tried, node)
			return node
		}
	}
	return usable[0]
}

// retryResolvingNames lets DNS move another call to each node.
func (r *resolver) retryResolvingNames() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.tried = nil
}

// isConfirmed reports whether a lookup has succeeded since the node's unconfirmed refusal. It requires
// the lock.
func (r *resolver) isConfirmed(node string) bool {
	record := r.hosts[hostOf(node)]
	if record == nil {
		return false
	}
	since, ok := record.refusedSince[node]
	return ok && record.hasSucceededAfter(since)
}

// resolves reports whether the newest lookup of a node's name has ended with success. It requires the lock.
func (r *resolver) resolves(node string) bool {
	record := r.hosts[hostOf(node)]
	return record != nil && record.newest.isDone() && record.newest.err == nil
}
