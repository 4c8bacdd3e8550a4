// The names and types of releases 0.3.0 to 0.14.1. If this file stops compiling, so do programs written against them.
// Add to it, but do not change or remove a line.

package highwater_test

import (
	"context"
	"crypto/tls"
	"testing"
	"time"

	. "highwater.invalid/highwater"
)

var (
	_ func(Config) (*Client, error)                                      = New
	_ func(*Client, string) (*Sequence, error)                           = (*Client).Sequence
	_ func(*Client, context.Context, string, int) (Grant, error)         = (*Client).Lease
	_ func(*Client, context.Context, string, int, string) (Grant, error) = (*Client).LeaseWithKey
	_ func(*Client, context.Context, string, ...Setting) error           = (*Client).CreateSequence
	_ func(*Client)                                                      = (*Client).Discard
	_ func(*Client) error                                                = (*Client).Close

	_ func(*Sequence) string                                  = (*Sequence).Name
	_ func(*Sequence, context.Context) (int64, error)         = (*Sequence).Next
	_ func(*Sequence, context.Context) (uint64, error)        = (*Sequence).NextUint64
	_ func(*Sequence, context.Context, int) ([]int64, error)  = (*Sequence).NextBatch
	_ func(*Sequence, context.Context, int) ([]uint64, error) = (*Sequence).NextBatchUint64
	_ func(*Sequence)                                         = (*Sequence).Discard
	_ func(*Sequence) error                                   = (*Sequence).Close

	_ func(*FakeCluster, Config) (*Client, error) = (*FakeCluster).NewClient
	_ func(*FakeCluster, Fault)                   = (*FakeCluster).SetFault
	_ func(*FakeCluster) int                      = (*FakeCluster).Leases

	_ func(*Error) string      = (*Error).Error
	_ func(*Error, error) bool = (*Error).Is
	_ func(*Error) error       = (*Error).Unwrap
	_ func(*Error) Outcome     = (*Error).Outcome

	_ = []func(uint64) Setting{Start, Increment, MaxValue}
	_ = []func(uint32) Setting{Cache, MaxLease}
	_ = []func(string) Setting{Time}
	_ = []error{ErrRefused, ErrUnavailable, ErrUnknownOutcome, ErrFenced, ErrClosed, ErrOverflow, ErrInvalid}
	_ = []Fault{FaultNone, FaultUnreachable, FaultResponsesLost, FaultHang}
)

const _ string = Version

// A pointer to a field has the field's exact type. A map key must be comparable.
func _(config Config, grant Grant, failure Error) {
	_ = []*[]string{&config.URLs}
	_ = []*time.Duration{&config.Timeout}
	_ = []*int{&config.RangeMin, &config.RangeMax}
	_ = []*func(string, error){&config.OnRefillError}
	_ = []*string{&config.Token, &config.TokenFile, &config.CAFile, &config.ClusterID}
	_ = []*string{&grant.Sequence, &grant.Cluster, &failure.Code}
	_ = []*uint64{&grant.First, &grant.Last, &grant.Count, &grant.Increment, &grant.Epoch}
	_ = map[Grant]FakeCluster{}
}

func TestConstantsKeepTheirValues(t *testing.T) {
	if OutcomeNotApplied != Outcome("not_applied") || OutcomeUnknown != Outcome("unknown") {
		t.Errorf("the outcomes are %q and %q", OutcomeNotApplied, OutcomeUnknown)
	}
	if FakeClusterID != "ffffffffffffffffffffffffffffffff" {
		t.Errorf("FakeClusterID is %q", FakeClusterID)
	}
}

// Added in release 0.4.0

var (
	_ func(*Client, string, SequenceOptions) (*Sequence, error) = (*Client).SequenceWith
	_ func(time.Duration) *time.Duration                        = Age
)

func _(config Config, options SequenceOptions) {
	_ = []**tls.Config{&config.TLSConfig}
	_ = []**time.Duration{&config.MaxAge, &options.MaxAge}
	_ = []*int{&options.RangeMin, &options.RangeMax}
	_ = map[SequenceOptions]bool{}
}

// Added in release 0.7.0

var _ func(time.Duration) *time.Duration = Outage

func _(config Config, options SequenceOptions) {
	_ = []**time.Duration{&config.Reserve, &options.Reserve}
}
