package highwater

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"
)

var refillKindNames = map[refillKind]string{noRefill: "none", usualRange: "range", sequenceRead: "read", topUp: "top_up"}

// replay applies one step of the shared record, and returns its results as the record writes them.
func replay(r *reserve, start time.Time, step, inputs string) string {
	var first, second uint64
	fmt.Sscan(inputs, &first, &second) // A step has up to 2 inputs.
	switch step {
	case "check":
		if second < r.nextCheck {
			return "a check that is not due"
		}
		r.check(start.Add(time.Duration(first)*time.Microsecond), second)
		return fmt.Sprint(r.nextCheck, map[bool]int{true: 1}[r.isReadDue])
	case "plan":
		kind, count := r.plan(first, second)
		return fmt.Sprint(refillKindNames[kind], " ", count)
	case "failed":
		r.skipMeasurement()
		return ""
	case "read":
		remaining, isTimeBased, _ := strings.Cut(inputs, " ")
		r.recordRead(parseRemaining(remaining), isTimeBased == "1")
	case "read_failed":
		r.endRead()
	case "topped_up":
		r.recordTopUp(first)
	case "rejected":
		r.endTopUps(first)
	default:
		return "an unknown step"
	}
	return fmt.Sprint(r.target)
}

func TestReserveMatchesTheSharedRecord(t *testing.T) {
	record := must(os.ReadFile("../../tests/conformance/reserves.txt"))
	start := time.Now()
	var name string
	var r reserve
	for index, line := range strings.Split(string(record), "\n") {
		line, _, _ = strings.Cut(line, "#")
		action, want, _ := strings.Cut(line, "=")
		switch step, inputs, _ := strings.Cut(strings.TrimSpace(action), " "); step {
		case "":
		case "case":
			var micros time.Duration
			must(fmt.Sscan(inputs, &name, &micros))
			r = newReserve(micros * time.Microsecond)
		default:
			if got := replay(&r, start, step, inputs); got != strings.TrimSpace(want) {
				t.Fatalf("line %d, %s: %s: got %s", index+1, name, line, got)
			}
		}
	}
	if name == "" {
		t.Fatal("the record has no case")
	}
}

func TestReserveComesFromTheHandleThenTheClientThenTheVariable(t *testing.T) {
	t.Setenv("HIGHWATER_RESERVE", "15m")
	for index, test := range []struct {
		config  Config
		options SequenceOptions
		want    time.Duration
	}{
		{want: 15 * time.Minute},
		{config: Config{URLs: []string{"node"}}, want: 15 * time.Minute},
		{config: Config{Reserve: Outage(time.Hour)}, want: time.Hour},
		{config: Config{Reserve: Outage(0)}},
		{config: Config{MaxAge: Age(time.Hour)}},
		{options: SequenceOptions{Reserve: Outage(0)}},
		{options: SequenceOptions{Reserve: Outage(2 * time.Second)}},
		{options: SequenceOptions{MaxAge: Age(time.Hour)}},
		{config: Config{Reserve: Outage(time.Hour)}, options: SequenceOptions{MaxAge: Age(0)}},
		{config: Config{Reserve: Outage(time.Hour)}, options: SequenceOptions{Reserve: Outage(time.Minute)}, want: time.Minute},
	} {
		if got := must(open(t, New, test.config).SequenceWith("photos", test.options)).reserve.duration; got != test.want {
			t.Errorf("case %d: got %v, want %v", index, got, test.want)
		}
	}
	_, _, photos := fakePhotos(t, Config{})
	equal(t, photos.reserve.duration, 0)
}

func TestReserveVariableIsAWholeNumberWithAUnit(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"": 0, "0": 0, "0s": 0, "2500ms": 2500 * time.Millisecond, "90s": 90 * time.Second, "2h": 2 * time.Hour, "1d": 24 * time.Hour,
	} {
		t.Setenv("HIGHWATER_RESERVE", text)
		equal(t, open(t, New, Config{}).bounds.reserve, want)
	}
	for _, text := range []string{"15", "m", "-1s", "+1s", "1.5h", "1h30m", "15 m", "15M", "15m\n", "999999d", "99999999999999999999s"} {
		t.Setenv("HIGHWATER_RESERVE", text)
		message := fails(t, errorOf(New(Config{})), ErrInvalid).Error()
		equal(t, strings.Contains(message, "HIGHWATER_RESERVE") && strings.Contains(message, "such as 15m"), true)
	}
}

func TestNegativeOrConflictingReserveIsRejected(t *testing.T) {
	hour := Outage(time.Hour)
	_, client, photos := fakePhotos(t, Config{Reserve: hour})
	_, aged, _ := fakePhotos(t, Config{MaxAge: Age(time.Hour)})
	for _, err := range []error{
		errorOf(New(Config{Reserve: Outage(-1)})),
		errorOf(New(Config{Reserve: hour, MaxAge: Age(0)})),
		errorOf(client.SequenceWith("albums", SequenceOptions{Reserve: Outage(-1)})),
		errorOf(client.SequenceWith("albums", SequenceOptions{Reserve: hour, MaxAge: Age(time.Hour)})),
		errorOf(aged.SequenceWith("albums", SequenceOptions{Reserve: hour})),
	} {
		fails(t, err, ErrInvalid)
	}
	err := errorOf(client.SequenceWith("photos", SequenceOptions{Reserve: Outage(0)}))
	equal(t, strings.Contains(fails(t, err, ErrInvalid).Error(), "another Reserve"), true)
	equal(t, must(client.SequenceWith("photos", SequenceOptions{Reserve: Outage(time.Hour)})) == photos, true)
	must(aged.SequenceWith("albums", SequenceOptions{Reserve: Outage(0)}))
}

func TestOnlyTheReadForTheReserveIsLocal(t *testing.T) {
	queries := make(chan string, 2)
	node := scriptedNode(t, func(w http.ResponseWriter, r *http.Request) {
		queries <- r.URL.Query().Get("consistency")
		fmt.Fprint(w, `{"max_lease":5,"remaining":"18446744073709551616","time":null}`)
	})
	client := open(t, New, Config{URLs: []string{node}})
	client.caller.sender.hedgeDelayMax = patience
	ctx, cancel := must(client.Sequence("photos")).refillContext()
	defer cancel()

	state, err := client.readLocally(ctx, "photos", nil)
	client.headroom(ctx, "photos", 10, call{})

	equal(t, must(state, public(err)), sequenceState{maxLease: 5, remaining: 1<<64 - 1})
	equal(t, []string{receive(t, queries), receive(t, queries)}, []string{"local", ""})
}
