package highwater

import (
	"math"
	"time"
)

const (
	rangeDuration  = 10 * time.Second
	firstRangeSize = 100
	// A refill starts when this fraction of a range's ids or of its planned duration is left.
	refillFraction = 0.2
	// limitAgeMax is how long a limit applies. A larger lease then detects whether it was raised.
	limitAgeMax                = 30 * time.Second
	unlimitedAge time.Duration = math.MaxInt64
)

type bounds struct {
	min, max uint64
	maxAge   time.Duration
	// reserve is 0 if the lead covers it, or if maxAge overrides it.
	reserve time.Duration
}

var defaultBounds = bounds{min: 10, max: 1_000_000, maxAge: unlimitedAge}

// usableAge returns the age at which a range is renewed. The rest is the time for the next lease.
func (b bounds) usableAge() time.Duration { return b.maxAge - b.maxAge/5 }

// rangeSeconds returns how long a range should last.
func (b bounds) rangeSeconds() float64 { return lesser(rangeDuration, b.usableAge()).Seconds() }

// with replaces the bounds that are set. An omitted bound gives way to an explicit one.
func (b bounds) with(options SequenceOptions) (bounds, *Error) {
	if options.MaxAge != nil {
		if b.maxAge = *options.MaxAge; b.maxAge < 0 {
			return b, newError(ErrInvalid, "MaxAge %v is negative; use 0 or more, or nil for no limit", b.maxAge)
		}
	}
	if options.Reserve != nil {
		if b.reserve = *options.Reserve; b.reserve < 0 {
			return b, newError(ErrInvalid, "Reserve %v is negative; use 0 or more, or nil for the default", b.reserve)
		}
		if b.reserve > leadDuration && b.maxAge != unlimitedAge {
			const hint = "remove one of them, or set MaxAge only on the handles that need it"
			return b, newError(ErrInvalid, "Reserve keeps ids for an outage, but MaxAge drops old ids; %s", hint)
		}
	}
	if b.reserve <= leadDuration || b.maxAge != unlimitedAge {
		b.reserve = 0
	}
	low := options.RangeMin
	high := options.RangeMax
	if low < 0 || high < 0 || uint64(greater(low, high)) > leaseCountMax || high != 0 && low > high {
		return b, newError(ErrInvalid, "%d to %d are not valid range sizes; use 1 to 2^32 - 1, the minimum first", low, high)
	}
	if low != 0 {
		b.min = uint64(low)
		b.max = greater(b.max, uint64(low))
	}
	if high != 0 {
		b.min = lesser(b.min, uint64(high))
		b.max = uint64(high)
	}
	return b, nil
}

// sizer chooses the size of each range from the recent usage rate, and when to lease the next one.
type sizer struct {
	bounds       bounds
	size         uint64
	idsPerSecond float64
	isMeasured   bool
	// since is the start of the current measurement, or zero. usedBefore is the usage by then.
	since        time.Time
	usedBefore   uint64
	limit        uint64
	limitExpires time.Time
	bursts       bursts
	// burstCount is the number of ids that complete the current burst, or 0 if the rate decides.
	burstCount uint64
}

func newSizer(b bounds) sizer {
	return sizer{bounds: b, size: greater(firstRangeSize, b.min), bursts: bursts{bounds: b}}
}

// next adapts the size to the rate since its last call, and returns the number of ids to lease.
// used is the total usage so far, and missing is the number of ids that waiting callers lack.
func (s *sizer) next(now time.Time, used, missing uint64) uint64 {
	if s.bounds.maxAge == 0 {
		return lesser(missing, s.fit(now, missing))
	}
	if !s.since.IsZero() {
		elapsed := greater(now.Sub(s.since), time.Microsecond)
		s.idsPerSecond = float64(used-lesser(used, s.usedBefore)) / elapsed.Seconds()
		s.isMeasured = true
		// The size at most doubles, so that a burst is not mistaken for a sustained rate.
		s.size = uint64(lesser(s.targetSize(), float64(s.size*2)))
	}
	s.since = now
	s.usedBefore = used
	s.size = s.fit(now, s.size)
	s.bursts.recordRefill(now, used, missing)
	s.coverBurst(s.bursts.expected(used))
	return s.fit(now, greater(greater(s.size, s.burstCount), missing))
}

func (s *sizer) coverBurst(expected uint64) {
	// Only a longer burst takes the spare id, which starts a refill.
	var spare uint64
	if !s.isQuiet() {
		spare = 1
	}
	s.burstCount = 0
	if expected > s.size+spare {
		s.burstCount = expected + spare
	}
	s.size = greater(s.size, expected/2)
}

func (s *sizer) targetSize() float64 {
	wanted := s.idsPerSecond * rangeDuration.Seconds()
	if s.bounds.maxAge == unlimitedAge {
		return greater(wanted, float64(s.size/2))
	}
	// Ids beyond those that callers use in time would expire, so the minimum does not apply to them.
	return lesser(greater(wanted, float64(s.bounds.min)), s.usableIDs())
}

// usableIDs returns how many ids of a range the callers use before it must be renewed.
func (s *sizer) usableIDs() float64 { return s.idsPerSecond * s.bounds.usableAge().Seconds() }

// isQuiet reports whether calls are so rare that a range would expire before the next one.
func (s *sizer) isQuiet() bool {
	return s.bounds.maxAge != unlimitedAge && s.isMeasured && s.usableIDs() < 1
}

func (s *sizer) fit(now time.Time, count uint64) uint64 {
	if s.bounds.maxAge == unlimitedAge {
		count = greater(count, s.bounds.min)
	}
	return s.limited(now, count)
}

// limited returns count within the handle's maximum and the cluster's limit.
func (s *sizer) limited(now time.Time, count uint64) uint64 {
	count = clamp(count, 1, s.bounds.max)
	if now.Before(s.limitExpires) {
		return lesser(count, s.limit)
	}
	return count
}

// skipMeasurement drops the measurement, because usage during an outage does not reflect demand.
func (s *sizer) skipMeasurement() { s.since = time.Time{} }

// setLimit records that the cluster allows at most count ids in one lease.
func (s *sizer) setLimit(now time.Time, count uint64) {
	s.limit = count
	s.limitExpires = now.Add(limitAgeMax)
	s.size = lesser(s.size, count)
}

// lowWater returns the number of buffered ids at which to refill after a range of count ids.
func (s *sizer) lowWater(count uint64) uint64 {
	if s.burstCount > 0 && count >= s.burstCount {
		return 0
	}
	return uint64(greater(float64(count), s.idsPerSecond*s.bounds.rangeSeconds()) * refillFraction)
}
