package highwater

import (
	"crypto/tls"
	"math"
	"os"
	"regexp"
	"strconv"
	"strings"
	"time"
)

const (
	defaultURL     = "http://127.0.0.1:7101"
	defaultTimeout = 5 * time.Second
	timeoutMin     = 50 * time.Millisecond
	timeoutMax     = time.Minute
	leaseCountMax  = math.MaxUint32
	batchMax       = 1_000_000
)

var (
	namePattern      = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._:-]{0,127}$`)
	keyPattern       = regexp.MustCompile(`^[!-~]([ -~]{0,253}[!-~])?$`)
	clusterIDPattern = regexp.MustCompile(`^[0-9a-fA-F]{32}$`)
	durationPattern  = regexp.MustCompile(`^([0-9]+)(ms|s|m|h|d)$`)
)

var durationUnits = map[string]time.Duration{
	"ms": time.Millisecond, "s": time.Second, "m": time.Minute, "h": time.Hour, "d": 24 * time.Hour,
}

// Config configures a [Client]. Every field is optional.
type Config struct {
	// URLs lists some or all nodes of one cluster. The default is the comma-separated list in
	// HIGHWATER_URL, or else http://127.0.0.1:7101. An address without a scheme means https:// if a
	// token, a CA or TLSConfig is set, except on loopback.
	URLs []string
	// Timeout limits each call, including its retries, to between 50 ms and 60 s. A context can
	// only shorten a call. The default is 5 s.
	Timeout time.Duration
	// Token is the secret of a token.
	Token string
	// TokenFile names a file with the secret, which is reread when a node rejects the token. The
	// default is HIGHWATER_TOKEN_FILE, unless Token is set.
	TokenFile string
	// CAFile names a PEM file with the trusted CA certificates, which is reread in the background
	// for new connections. The default is HIGHWATER_CA_CERT, or else the system's trust store.
	CAFile string
	// ClusterID pins the client to the cluster with the id that `highwater cluster status` prints.
	// The default is HIGHWATER_CLUSTER_ID.
	ClusterID string
	// RangeMin and RangeMax bound the size of buffered ranges. The defaults are 10 and 1,000,000.
	// A limit set by the cluster takes precedence.
	RangeMin, RangeMax int
	// OnRefillError receives the error of each refill that fails while no caller waits for it, or
	// that repeats ids. It may run in several goroutines concurrently. The default writes to the
	// standard logger.
	OnRefillError func(sequence string, err error)
	// TLSConfig configures connections to https:// URLs, for example with a client certificate. Its
	// RootCAs, if set, replace HIGHWATER_CA_CERT. The client always uses HTTP/1.1 and at least TLS 1.2.
	TLSConfig *tls.Config
	// MaxAge makes a call return only ids whose lease was sent at most this long before the call
	// began. With 0, ids are in strict order across all workers. An outage that lasts longer reaches
	// the caller. Set it with [Age]. The default is no limit.
	MaxAge *time.Duration
	// Reserve is the length of the outage that a handle covers from its buffer, at its recent rate.
	// The buffered ids become a gap when the process exits. It cannot be combined with MaxAge, but a
	// handle's MaxAge overrides it. Set it with [Outage]. The default is HIGHWATER_RESERVE, or else
	// 2 s, which is also the effect of any shorter value.
	Reserve *time.Duration
}

// SequenceOptions overrides fields of [Config] for one handle. Every field is optional.
type SequenceOptions struct {
	RangeMin, RangeMax int
	MaxAge             *time.Duration
	Reserve            *time.Duration
}

// Age returns a value for [Config.MaxAge] or [SequenceOptions.MaxAge].
func Age(limit time.Duration) *time.Duration { return &limit }

// Outage returns a value for [Config.Reserve] or [SequenceOptions.Reserve].
func Outage(length time.Duration) *time.Duration { return &length }

func (c Config) hasCredentials() bool {
	return c.Token != "" || c.TokenFile != "" || c.CAFile != "" || c.TLSConfig != nil
}

func (c Config) hasRootCAs() bool { return c.TLSConfig != nil && c.TLSConfig.RootCAs != nil }

// withEnvironment fills the unset fields from the environment variables.
func (c Config) withEnvironment() (Config, *Error) {
	if len(c.URLs) == 0 {
		list, isSet := os.LookupEnv("HIGHWATER_URL")
		if !isSet {
			list = defaultURL
		}
		c.URLs = filter(strings.Split(list, ","), func(url string) bool { return strings.TrimSpace(url) != "" })
	}
	if c.Token == "" && c.TokenFile == "" {
		c.TokenFile = os.Getenv("HIGHWATER_TOKEN_FILE")
	}
	if c.CAFile == "" && !c.hasRootCAs() {
		c.CAFile = os.Getenv("HIGHWATER_CA_CERT")
	}
	if c.ClusterID == "" {
		c.ClusterID = os.Getenv("HIGHWATER_CLUSTER_ID")
	}
	if text := os.Getenv("HIGHWATER_RESERVE"); c.Reserve == nil && text != "" {
		length, ok := parseDuration(text)
		if !ok {
			const hint = "use a whole number with the unit ms, s, m, h or d, such as 15m, or 0"
			return c, newError(ErrInvalid, "HIGHWATER_RESERVE %q is not a valid duration; %s", text, hint)
		}
		// MaxAge overrides the variable, which applies to every program in the environment.
		if c.MaxAge == nil {
			c.Reserve = &length
		}
	}
	return c, nil
}

// parseDuration parses the format that all clients share, which is not that of time.ParseDuration.
func parseDuration(text string) (time.Duration, bool) {
	match := durationPattern.FindStringSubmatch(text)
	if match == nil {
		return 0, text == "0"
	}
	count, err := strconv.ParseInt(match[1], 10, 64)
	unit := durationUnits[match[2]]
	return time.Duration(count) * unit, err == nil && time.Duration(count) <= math.MaxInt64/unit
}

// checked validates the fields that name no node and no file, and applies their defaults.
func (c Config) checked() (Config, *Error) {
	if c.Timeout == 0 {
		c.Timeout = defaultTimeout
	}
	if c.Timeout < timeoutMin || c.Timeout > timeoutMax {
		return c, newError(ErrInvalid, "Timeout %v is out of range; use %v to %v", c.Timeout, timeoutMin, timeoutMax)
	}
	if c.CAFile != "" && c.hasRootCAs() {
		return c, newError(ErrInvalid, "set either CAFile or TLSConfig.RootCAs, not both")
	}
	if c.ClusterID != "" && !clusterIDPattern.MatchString(c.ClusterID) {
		const hint = "set ClusterID or HIGHWATER_CLUSTER_ID to the 32 hex digits from `highwater cluster status`"
		return c, newError(ErrInvalid, "%q is not a valid cluster id; %s", c.ClusterID, hint)
	}
	c.ClusterID = strings.ToLower(c.ClusterID)
	return c, nil
}

func checkName(name string) *Error {
	if !namePattern.MatchString(name) {
		const hint = "use 1 to 128 letters, digits or ._:- and start with a letter or digit"
		return newError(ErrInvalid, "%q is not a valid sequence name; %s", name, hint)
	}
	return nil
}

func checkCount(name string, count int, limit uint64) *Error {
	if count < 1 || uint64(count) > limit {
		return newError(ErrInvalid, "%s %d is out of range; use 1 to %d", name, count, limit)
	}
	return nil
}

// A Setting is an option of [Client.CreateSequence]. The cluster validates its value.
type Setting struct {
	field string
	value any
}

// integerSetting sends the value as a string, which no JSON parser rounds.
func integerSetting(field string, value uint64) Setting {
	return Setting{field, strconv.FormatUint(value, 10)}
}

// Start sets the first id. The default is 1.
func Start(id uint64) Setting { return integerSetting("start", id) }

// Increment sets the step between ids. The default is 1.
func Increment(step uint64) Setting { return integerSetting("increment", step) }

// MaxValue sets the highest id. The default is 2^53 - 1.
func MaxValue(id uint64) Setting { return integerSetting("max_value", id) }

// Cache sets the number of ids that the leader reserves per commit. The default is 0.
func Cache(count uint32) Setting { return integerSetting("cache", uint64(count)) }

// MaxLease sets the most ids in one lease. The default is 1,000,000.
func MaxLease(count uint32) Setting { return integerSetting("max_lease", uint64(count)) }

// Time makes the ids time-based. The layout is "js", "snowflake", "tso" or "SINCE_MS:SHIFT". With
// any layout but "js", [MaxValue] defaults to 2^63 - 1.
func Time(layout string) Setting { return Setting{"time", layout} }
