package highwater

// This file predicts the size of a burst of calls from earlier bursts. docs/internals/clients.md
// explains the rules.

import (
	"sort"
	"time"
)

const burstsMax = 16

// bursts holds the recent bursts of a handle. A burst begins with a refill after all ranges have expired.
type bursts struct {
	bounds bounds
	sizes  []uint64
	// start is when the current burst began, or zero. usedBefore is the number of ids that precede it.
	start      time.Time
	usedBefore uint64
	lastRefill time.Time
}

// recordRefill takes the total usage so far, and the number of ids that waiting callers lack.
func (b *bursts) recordRefill(now time.Time, used, missing uint64) {
	if b.lastRefill.IsZero() || now.Sub(b.lastRefill) >= b.bounds.maxAge {
		if !b.start.IsZero() && used > b.usedBefore {
			b.sizes = lastSizes(append(b.sizes, used-b.usedBefore), burstsMax)
		}
		b.start = now
		// The waiting callers count as 1 id, because their demand needs no prediction.
		b.usedBefore = used + greater(missing, 1) - 1
	} else if now.Sub(b.start) >= b.bounds.usableAge() {
		// The demand is sustained, so the rate describes it.
		b.forget()
	}
	b.lastRefill = now
}

func (b *bursts) forget() {
	b.start = time.Time{}
	b.sizes = nil
}

// expected returns how many more ids the current burst will probably take.
func (b *bursts) expected(used uint64) uint64 {
	// One burst may be a spike.
	if len(b.sizes) < 2 {
		return 0
	}
	size := b.usualSize()
	if used > b.usedBefore {
		size = b.largeSize()
	}
	// A single call is not a burst.
	if size == 1 {
		return 0
	}
	return greater(b.usedBefore+size, used) - used
}

// usualSize returns the largest size that is at most twice each of the last 2.
func (b *bursts) usualSize() uint64 {
	limit := 2 * ascending(lastSizes(b.sizes, 2))[0]
	similar := ascending(filter(b.sizes, func(size uint64) bool { return size <= limit }))
	return similar[len(similar)-1]
}

// largeSize returns the second largest size, which ignores a single spike.
func (b *bursts) largeSize() uint64 { return lastSizes(ascending(b.sizes), 2)[0] }

func lastSizes(sizes []uint64, count int) []uint64 { return sizes[greater(len(sizes)-count, 0):] }

func ascending(sizes []uint64) []uint64 {
	sorted := append([]uint64(nil), sizes...)
	sort.Slice(sorted, func(one, other int) bool { return sorted[one] < sorted[other] })
	return sorted
}
