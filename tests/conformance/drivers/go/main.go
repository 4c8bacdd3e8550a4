// The driver of the Go client. The client cannot advance or retire a sequence, so those changes
// use the CLI and then Discard.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"strings"
	"sync"
	"time"

	"highwater.invalid/highwater"
)

var kinds = map[error]string{
	highwater.ErrRefused:        "refused",
	highwater.ErrUnavailable:    "unavailable",
	highwater.ErrUnknownOutcome: "unknown",
	highwater.ErrFenced:         "fenced",
}

type request struct {
	Op, Sequence, Key            string
	URLs                         []string
	DeadlineMs                   int    `json:"deadline_ms"`
	MaxAgeMs                     *int   `json:"max_age_ms"`
	ReserveMs                    *int   `json:"reserve_ms"`
	TokenFile                    string `json:"token_file"`
	ClusterID                    string `json:"cluster_id"`
	Callers, Calls, Batch, Count int
	To                           json.Number
}

type reply map[string]any

type driver struct {
	client     *highwater.Client
	sequence   *highwater.Sequence
	options    highwater.SequenceOptions
	others     map[string]*highwater.Sequence
	cliOptions []string
}

func (d *driver) open(r request) (err error) {
	timeout := time.Duration(r.DeadlineMs) * time.Millisecond
	d.cliOptions = []string{"--url", strings.Join(r.URLs, ","), "--token-file", r.TokenFile, "--timeout", fmt.Sprint(r.DeadlineMs, "ms")}
	d.client, err = highwater.New(highwater.Config{URLs: r.URLs, Timeout: timeout, TokenFile: r.TokenFile, ClusterID: r.ClusterID})
	d.others = map[string]*highwater.Sequence{}
	if r.MaxAgeMs != nil {
		d.options.MaxAge = highwater.Age(time.Duration(*r.MaxAgeMs) * time.Millisecond)
	}
	if r.ReserveMs != nil {
		d.options.Reserve = highwater.Outage(time.Duration(*r.ReserveMs) * time.Millisecond)
	}
	if err == nil {
		d.sequence, err = d.client.SequenceWith(r.Sequence, d.options)
	}
	return err
}

// sequenceFor returns the handle that a request names, or the first handle.
func (d *driver) sequenceFor(r request) (_ *highwater.Sequence, err error) {
	if r.Sequence == "" {
		return d.sequence, nil
	}
	if d.others[r.Sequence] == nil {
		d.others[r.Sequence], err = d.client.SequenceWith(r.Sequence, d.options)
	}
	return d.others[r.Sequence], err
}

func takeOnce(sequence *highwater.Sequence, batch int) ([]uint64, error) {
	if batch > 1 {
		return sequence.NextBatchUint64(context.Background(), batch)
	}
	id, err := sequence.NextUint64(context.Background())
	return []uint64{id}, err
}

func take(sequence *highwater.Sequence, calls, batch int) ([]string, error) {
	taken := []string{}
	for call := 0; call < calls; call++ {
		ids, err := takeOnce(sequence, batch)
		if err != nil {
			return taken, err
		}
		for _, id := range ids {
			taken = append(taken, fmt.Sprint(id))
		}
	}
	return taken, nil
}

func (d *driver) next(r request) (reply, error) {
	sequence, err := d.sequenceFor(r)
	if err != nil {
		return reply{}, err
	}
	ids, errs := make([][]string, r.Callers), make([]error, r.Callers)
	var callers sync.WaitGroup
	for caller := range ids {
		callers.Add(1)
		go func(caller int) {
			defer callers.Done()
			ids[caller], errs[caller] = take(sequence, r.Calls, r.Batch)
		}(caller)
	}
	callers.Wait()
	for _, err := range errs {
		if err != nil {
			return reply{"ids": ids}, err
		}
	}
	return reply{"ids": ids}, nil
}

func (d *driver) lease(r request) (reply, error) {
	var grant highwater.Grant
	var err error
	if r.Key == "" {
		grant, err = d.client.Lease(context.Background(), d.sequence.Name(), r.Count)
	} else {
		grant, err = d.client.LeaseWithKey(context.Background(), d.sequence.Name(), r.Count, r.Key)
	}
	if err != nil {
		return reply{}, err
	}
	return reply{"first": fmt.Sprint(grant.First), "last": fmt.Sprint(grant.Last)}, nil
}

// change runs the CLI, and returns its output.
func (d *driver) change(arguments ...string) ([]byte, error) {
	defer d.sequence.Discard()
	command := exec.Command(os.Getenv("HIGHWATER_TEST_PROGRAM"), append(arguments, d.cliOptions...)...)
	command.Stderr = os.Stderr
	return command.Output()
}

func (d *driver) advance(r request) (reply, error) {
	output, err := d.change("sequence", "advance", d.sequence.Name(), r.To.String(), "--yes", "--json")
	if err != nil {
		return reply{}, err
	}
	var advanced struct{ Changed bool }
	err = json.Unmarshal(output, &advanced)
	return reply{"changed": advanced.Changed}, err
}

func (d *driver) handle(r request) (reply, error) {
	switch r.Op {
	case "open":
		return reply{}, d.open(r)
	case "next":
		return d.next(r)
	case "lease":
		return d.lease(r)
	case "create":
		return reply{}, d.client.CreateSequence(context.Background(), r.Sequence)
	case "advance":
		return d.advance(r)
	case "retire":
		_, err := d.change("sequence", "retire", d.sequence.Name())
		return reply{}, err
	case "discard":
		d.sequence.Discard()
		return reply{}, nil
	}
	return reply{}, fmt.Errorf("unknown op %q", r.Op)
}

// describe converts an error of the client. Any other error ends the driver.
func describe(err error) reply {
	var failure *highwater.Error
	for kind, name := range kinds {
		if errors.Is(err, kind) && errors.As(err, &failure) {
			return reply{"kind": name, "outcome": failure.Outcome(), "code": failure.Code, "text": err.Error()}
		}
	}
	log.Fatal(err)
	return nil
}

func main() {
	var d driver
	requests, replies := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var r request
		if err := requests.Decode(&r); err == io.EOF {
			return
		} else if err != nil {
			log.Fatal(err)
		}
		result, err := d.handle(r)
		if err != nil {
			result["error"] = describe(err)
		}
		if err := replies.Encode(result); err != nil {
			log.Fatal(err)
		}
	}
}
