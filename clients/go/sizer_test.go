package highwater

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"
)

func TestRefillsMatchTheSharedRecord(t *testing.T) {
	record := must(os.ReadFile("../../tests/conformance/range_sizes.txt"))
	start := time.Now()
	var name string
	var s sizer
	for _, line := range strings.Split(string(record), "\n") {
		switch kind, fields, _ := strings.Cut(line, " "); kind {
		case "case":
			var b bounds
			must(fmt.Sscan(fields, &name, &b.min, &b.max, &b.maxAge))
			if b.maxAge *= time.Microsecond; b.maxAge == 0 {
				b.maxAge = unlimitedAge
			}
			s = newSizer(b)
		case "refill":
			var micros time.Duration
			var used, missing, count, threshold uint64
			var isQuiet bool
			must(fmt.Sscan(fields, &micros, &used, &missing, &count, &threshold, &isQuiet))
			leased := s.next(start.Add(micros*time.Microsecond), used, missing)
			if leased != count || s.lowWater(leased) != threshold || s.isQuiet() != isQuiet {
				t.Fatalf("%s: %s: got %d %d %v", name, line, leased, s.lowWater(leased), s.isQuiet())
			}
		}
	}
	if name == "" {
		t.Fatal("the record has no case")
	}
}
