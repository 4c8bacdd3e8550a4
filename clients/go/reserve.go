package highwater

// This file decides how many ids a handle keeps for an outage, and which refill is due.
// docs/internals/clients.md explains the rules.

import (
	"math"
	"time"
)

const (
	// leadDuration is the outage that the lead covers without a reserve.
	leadDuration = 2 * time.Second
	// measurementDuration is long enough that a short process or a burst leases no reserve.
	measurementDuration = 15 * time.Second
	// checkDivisor spaces the checks, which read the clock, by a fraction of the measured ids.
	checkDivisor = 8
	// rateMargin covers a rate that varies.
	rateMargin = 1.1
	// remainingDivisor limits the target, so that a restore's advance covers many reserves.
	remainingDivisor = 10_000
	// A target above the remaining ids divided by freeDivisor must be earned by use, or each short
	// job would waste it. It is then at most usedFactor times the ids that the handle has used.
	freeDivisor = 1_000_000
	usedFactor  = 4
	// readingAgeMax is how long a reading is reused, because the limits of a sequence rarely change.
	readingAgeMax = time.Hour
	// limitingReadingAgeMax applies instead to a reading that limits the target, because an operator
	// may widen the sequence. Test: `TestReserveGrowsSoonAfterItsSequenceIsWidened`.
	limitingReadingAgeMax = 30 * time.Second
	// topUpsMax limits the top-ups per measurement. The target then falls to the ids left.
	// Test: `TestSmallLeasesLimitTheReserveAndWarnOnce`.
	topUpsMax = 100
)

type refillKind int

const (
	noRefill refillKind = iota
	// usualRange is a lease whose size the sizer chooses.
	usualRange
	// sequenceRead is a read of the sequence, which sets the target.
	sequenceRead
	// topUp is a lease that fills the buffer up to the target.
	topUp
)

// reserve has the target of a handle, which is the number of ids that it keeps beyond the lead. It
// uses no clock and no I/O.
type reserve struct {
	// duration is the outage to cover, or 0 if the lead covers it.
	duration time.Duration
	// nextCheck is the total usage from which a call must run check.
	nextCheck uint64
	// since is the start of the current measurement, or zero. usedBefore is the usage by then.
	since      time.Time
	usedBefore uint64
	checkedAt  time.Time
	// measuredAt is the end of the last measurement. measuredUsed is the usage by then.
	measuredAt   time.Time
	measuredUsed uint64
	// wanted is the target that the last measured rate requires.
	wanted    uint64
	isReadDue bool
	// readAt is the end of the measurement that led to the last successful read, or zero. remaining
	// and isTimeBased come from that read.
	readAt      time.Time
	remaining   uint64
	isTimeBased bool
	target      uint64
	// threshold is the number of ids beyond the lead at which a refill is due. It is the wanted ids
	// while a read is due, and otherwise the target.
	threshold uint64
	// topUps is the number of top-ups since the last measurement ended.
	topUps int
	// mayTopUp is false once the top-ups have ended, until the target is set again. The next call
	// leaves less than the lowered target, so each call would otherwise repeat a rejected top-up.
	mayTopUp bool
}

func newReserve(duration time.Duration) reserve {
	if duration <= leadDuration {
		return reserve{nextCheck: math.MaxUint64}
	}
	return reserve{duration: duration}
}

// check begins, continues or ends a measurement. used is the total usage so far.
func (r *reserve) check(now time.Time, used uint64) {
	if r.since.IsZero() {
		r.beginMeasurement(now, used)
	} else if elapsed := now.Sub(r.since); elapsed >= measurementDuration {
		r.wanted = r.idsFor(float64(used-r.usedBefore)/seconds(elapsed), now.Sub(r.checkedAt))
		r.topUps = 0
		r.beginMeasurement(now, used)
		r.measuredAt = now
		r.measuredUsed = used
		r.setTarget(r.isReadingOutdated(now))
	}
	r.checkedAt = now
	r.nextCheck = used + greater((used-r.usedBefore)/checkDivisor, 1)
}

func (r *reserve) beginMeasurement(now time.Time, used uint64) {
	r.since = now
	r.usedBefore = used
}

// idsFor returns the wanted ids. It adds the pause since the previous check, because an outage can
// begin just before a batch, and then includes one more of them.
func (r *reserve) idsFor(idsPerSecond float64, pause time.Duration) uint64 {
	beyondLead := seconds(r.duration) - seconds(leadDuration)
	ids := math.Ceil(idsPerSecond * (beyondLead + lesser(seconds(pause), beyondLead)) * rateMargin)
	// The conversion of a float that does not fit is undefined.
	return uint64(lesser(ids, 1<<63))
}

// seconds rounds once, as the other libraries do. Duration.Seconds rounds twice.
func seconds(d time.Duration) float64 { return float64(d) / float64(time.Second) }

// plan returns the refill that is due if no caller waits, and the size of a top-up.
func (r *reserve) plan(left, lead uint64) (refillKind, uint64) {
	switch {
	case left <= lead:
		return usualRange, 0
	case left > r.threshold+lead:
		return noRefill, 0
	case r.isReadDue:
		return sequenceRead, 0
	case left < r.target && r.mayTopUp:
		return topUp, r.target + lead - left
	}
	return usualRange, 0
}

// idsBeforeRefill returns how many ids callers can take while plan returns noRefill.
func (r *reserve) idsBeforeRefill(left, lead uint64) uint64 {
	return idsAbove(left, r.threshold+lead)
}

// idsAbove returns how many ids callers can take while more than level ids stay in the buffer.
func idsAbove(left, level uint64) uint64 { return greater(left, level+1) - level - 1 }

// idsBeforeCheck returns how many ids callers can take while no check is due.
func (r *reserve) idsBeforeCheck(used uint64) uint64 { return greater(r.nextCheck, used+1) - used - 1 }

// recordRead sets the target from the state of the sequence.
func (r *reserve) recordRead(remaining uint64, isTimeBased bool) {
	r.readAt = r.measuredAt
	r.remaining = remaining
	r.isTimeBased = isTimeBased
	r.endRead()
}

// endRead sets the target within the limit of the last successful read.
func (r *reserve) endRead() { r.setTarget(false) }

func (r *reserve) isReadingOutdated(now time.Time) bool {
	if !r.hasRead() {
		return true
	}
	// Widening gives a time-based sequence no reserve.
	if !r.isTimeBased && r.allowedTarget() < r.wanted {
		return now.Sub(r.readAt) >= limitingReadingAgeMax
	}
	return now.Sub(r.readAt) >= readingAgeMax
}

// allowedTarget returns the wanted ids, within the limits of the last successful read.
func (r *reserve) allowedTarget() uint64 {
	earned := greater(r.remaining/freeDivisor, r.measuredUsed*usedFactor)
	return lesser(lesser(r.wanted, r.limit()), earned)
}

func (r *reserve) setTarget(isReadDue bool) {
	r.target = r.allowedTarget()
	r.threshold = r.target
	if isReadDue {
		r.threshold = r.wanted
	}
	r.isReadDue = isReadDue
	r.mayTopUp = true
}

func (r *reserve) hasRead() bool { return !r.readAt.IsZero() }

// limit returns the highest target that the last successful read allows, however many ids the
// handle uses.
func (r *reserve) limit() uint64 {
	if r.isTimeBased {
		return 0
	}
	return r.remaining / remainingDivisor
}

// isAtLimit reports whether the limit keeps the target below the wanted ids. A target that still
// grows with use has not reached it.
func (r *reserve) isAtLimit() bool {
	return !r.isReadDue && r.target < r.wanted && r.target == r.limit()
}

// recordTopUp counts a granted top-up, and reports whether their number has lowered the target.
func (r *reserve) recordTopUp(left uint64) bool {
	r.topUps++
	return r.topUps >= topUpsMax && r.endTopUps(left)
}

// endTopUps limits the target to the ids left, and reports whether it was higher.
func (r *reserve) endTopUps(left uint64) bool {
	r.mayTopUp = false
	wasHigher := r.target > left
	r.target = lesser(r.target, left)
	if !r.isReadDue {
		r.threshold = r.target
	}
	return wasHigher
}

// skipMeasurement drops the measurement, because usage during an outage may not reflect demand.
func (r *reserve) skipMeasurement() {
	r.since = time.Time{}
	r.nextCheck = newReserve(r.duration).nextCheck
}

// discard drops the measurement and the target, or frequent discards would waste a reserve each.
// It also drops the reading, because the sequence may have been advanced or created again.
func (r *reserve) discard() { *r = newReserve(r.duration) }
