package highwater

import "sync/atomic"

// span is a run of ids with a constant step.
type span struct{ first, increment, count uint64 }

func (s span) at(index uint64) uint64 { return s.first + index*s.increment }

// lane is a prefix of the buffer from which goroutines take ids without a lock. A goroutine claims
// an index by incrementing claims, and owns that id only if the index is below count.
type lane struct {
	span
	last   uint64
	claims atomic.Uint64
}

// buffer holds the ids of one sequence in the order of their grants. Except for tryTake, its
// methods require the handle's lock. Its fields are exact only while the lane is closed.
type buffer struct {
	lane  atomic.Pointer[lane]
	spans []span
	size  uint64
	// used is the total number of ids taken.
	used uint64
}

// tryTake takes the next id from the lane, unless the lane has an id above ceiling.
func (b *buffer) tryTake(ceiling uint64) (uint64, bool) {
	if l := b.lane.Load(); l != nil && l.last <= ceiling {
		if index := l.claims.Add(1) - 1; index < l.count {
			return l.at(index), true
		}
	}
	return 0, false
}

// openLane makes up to count ids available to tryTake.
func (b *buffer) openLane(count uint64) {
	if count > 0 && b.size > 0 {
		ids := b.spans[0]
		ids.count = lesser(ids.count, count)
		b.lane.Store(&lane{span: ids, last: ids.at(ids.count - 1)})
	}
}

// closeLane makes all later claims fail, and removes the claimed ids from the buffer.
func (b *buffer) closeLane() {
	if l := b.lane.Swap(nil); l != nil {
		b.take(lesser(l.claims.Swap(l.count), l.count))
	}
}

func (b *buffer) put(ids span) {
	b.spans = append(b.spans, ids)
	b.size += ids.count
}

// at returns a buffered id without taking it. The index must be below size.
func (b *buffer) at(index uint64) uint64 {
	spans := b.spans
	for ; index >= spans[0].count; spans = spans[1:] {
		index -= spans[0].count
	}
	return spans[0].at(index)
}

// take removes the next count ids, which must be buffered.
func (b *buffer) take(count uint64) []span {
	b.size -= count
	b.used += count
	var taken []span
	for count > 0 {
		head := &b.spans[0]
		part := lesser(count, head.count)
		taken = append(taken, span{head.first, head.increment, part})
		head.first, head.count, count = head.at(part), head.count-part, count-part
		if head.count == 0 {
			b.spans = b.spans[1:]
		}
	}
	return taken
}

func (b *buffer) clear() { b.spans, b.size = nil, 0 }
