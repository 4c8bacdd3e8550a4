package highwater

import (
	"container/list"
	"fmt"
	"sync"
)

// fencedSequencesMax limits the fence's memory. It forgets the least recently leased sequence.
const fencedSequencesMax = 100_000

// fencedHint is the advice for every sign that ids may repeat. The fix depends on what happened to
// the cluster.
const fencedHint = "stop taking ids, and follow docs/guide/clients.md#fenced-refills"

// repeatHint is the advice after a grant that repeats ids.
const repeatHint = "repair the cause as docs/guide/clients.md#fenced-refills describes, and then restart"

// pinSettings names the settings that pin a cluster.
const pinSettings = "ClusterID or HIGHWATER_CLUSTER_ID"

type identity struct {
	Cluster string `json:"cluster"`
	Epoch   number `json:"epoch"`
}

func (i identity) isValid() bool { return i.Cluster != "" && i.Epoch != 0 }

// mark is an id that a grant must exceed. Every grant exceeds the zero value.
type mark struct {
	id    uint64
	isSet bool
}

func (m mark) raisedTo(other mark) mark { return mark{greater(m.id, other.id), m.isSet || other.isSet} }

// history summarizes the grants of one sequence.
type history struct {
	sequence string
	// cluster and cached describe the latest grant.
	cluster string
	cached  bool
	highest mark
	// floor applies even to a replayed or concurrent grant. A restore raises it.
	floor mark
}

// fence rejects grants that contradict earlier ones. They come from a cluster that was restored
// with too small an advance, or from an old cluster that still runs alongside its successor.
//
// A grant that repeats ids fences its sequence permanently. Each rejected grant raises the cluster's
// mark, so a retry would soon pass the comparison with ids that other workers hold.
type fence struct {
	pinned string
	// repeats maps each fenced sequence to its *Error, and never forgets one. A read takes no lock.
	repeats sync.Map

	mu        sync.Mutex
	current   identity
	sequences map[string]*list.Element
	// byAge has a *history per sequence, the least recently leased one first.
	byAge list.List
}

// repeat returns the error of a sequence that has ever repeated ids, and otherwise nil.
func (f *fence) repeat(sequence string) *Error {
	stored, _ := f.repeats.Load(sequence)
	err, _ := stored.(*Error)
	return err
}

// snapshot returns the current cluster and a sequence's history. Either may be the zero value.
func (f *fence) snapshot(sequence string) (string, history) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if entry := f.sequences[sequence]; entry != nil {
		return f.current.Cluster, *entry.Value.(*history)
	}
	return f.current.Cluster, history{}
}

// cluster returns the pinned or the current cluster, or "" if there is none yet.
func (f *fence) cluster() string {
	if f.pinned != "" {
		return f.pinned
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.current.Cluster
}

// forgetCache makes the next lease carry a key, because the sequence may no longer be cached.
func (f *fence) forgetCache(sequence string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if entry := f.sequences[sequence]; entry != nil {
		entry.Value.(*history).cached = false
	}
}

func (f *fence) hasGrantsFrom(cluster string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.sequences) > 0 && f.current.Cluster == cluster
}

func (f *fence) allows(other identity) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.conflict(other) == ""
}

// conflict returns why the client must not use a cluster, or "" if it may. It requires the lock.
func (f *fence) conflict(other identity) string {
	switch {
	case f.pinned != "" && other.Cluster != f.pinned:
		return fmt.Sprintf("this client is pinned to cluster %s by %s, not to %s", f.pinned, pinSettings, other.Cluster)
	case other.Epoch < f.current.Epoch:
		return fmt.Sprintf("this client has seen epoch %d, and the node has epoch %d", f.current.Epoch, other.Epoch)
	case other.Epoch == f.current.Epoch && other.Cluster != f.current.Cluster:
		return fmt.Sprintf("this client already uses cluster %s, not %s", f.current.Cluster, other.Cluster)
	}
	return ""
}

// bind selects the cluster that a node reported. Until the first grant, the latest report wins.
func (f *fence) bind(node string, reported identity) *Error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.sequences) == 0 {
		f.current = identity{}
	}
	if conflict := f.conflict(reported); conflict != "" {
		return newError(ErrFenced, "%s must not be used: %s; %s", node, conflict, fencedHint)
	}
	f.current = reported
	return nil
}

// accept records a grant, or rejects it. It compares the grant with the highest id at the time of
// the request, because responses to concurrent leases may arrive in any order.
func (f *fence) accept(grant Grant, highestWhenSent mark) *Error {
	reject := func(reason, hint string) *Error {
		ids := fmt.Sprintf("%d to %d of %s", grant.First, grant.Last, grant.Sequence)
		return newError(ErrFenced, "%s must not be used: %s; %s", ids, reason, hint)
	}
	origin := identity{grant.Cluster, number(grant.Epoch)}
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.repeat(grant.Sequence); err != nil {
		return err
	}
	if conflict := f.conflict(origin); conflict != "" {
		return reject(conflict, fencedHint)
	}
	entry := f.sequences[grant.Sequence]
	if entry == nil {
		entry = f.byAge.PushBack(&history{sequence: grant.Sequence})
		f.sequences[grant.Sequence] = entry
	}
	past := entry.Value.(*history)
	if past.cluster != grant.Cluster {
		// A restore drops all idempotency keys, so even a replay must be above the old cluster's ids.
		past.floor = past.highest
	}
	if required := past.floor.raisedTo(highestWhenSent); required.isSet && grant.First <= required.id {
		const cause = "the cluster was rolled back, or restored with too small an advance"
		reason := fmt.Sprintf("%d was already granted, so %s", required.id, cause)
		hint := fmt.Sprintf("this client rejects every further lease of %s: %s", grant.Sequence, repeatHint)
		err := reject(reason, hint)
		f.repeats.Store(grant.Sequence, err)
		return err
	}
	f.current = origin
	past.cluster = grant.Cluster
	past.cached = grant.cached
	past.highest = past.highest.raisedTo(mark{grant.Last, true})
	f.byAge.MoveToBack(entry)
	if f.byAge.Len() > fencedSequencesMax {
		delete(f.sequences, f.byAge.Remove(f.byAge.Front()).(*history).sequence)
	}
	return nil
}
