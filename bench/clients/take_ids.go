// The benchmark's Go caller: takes ids one at a time, and prints the rate as JSON.
//
// Usage: take_ids buffer|redis URL SEQUENCE WARM_IDS WARM_SECONDS SECONDS
//
// The warm-up ends after WARM_IDS or WARM_SECONDS, whichever comes first. The ids must ascend.
package main

import (
	"context"
	"encoding/json"
	"log"
	"math"
	"os"
	"runtime"
	"strconv"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"
	"highwater.invalid/highwater"
)

const idsPerClockRead = 1000

// redigoVersion is set with -ldflags -X, because a build from GOPATH records no versions.
var redigoVersion string

type caller struct {
	nextID func() (int64, error)
	last   int64
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func open(source, url, name string) func() (int64, error) {
	if source == "redis" {
		connection := must(redis.DialURL(url))
		return func() (int64, error) { return redis.Int64(connection.Do("INCR", name)) }
	}
	client := must(highwater.New(highwater.Config{URLs: strings.Split(url, ",")}))
	sequence, ctx := must(client.Sequence(name)), context.Background()
	return func() (int64, error) { return sequence.Next(ctx) }
}

// take takes ids until either limit is reached, and returns the ids per second.
func (c *caller) take(seconds, idsMax float64) float64 {
	begun, ids := time.Now(), 0.0
	for ; ids < idsMax && time.Since(begun).Seconds() < seconds; ids += idsPerClockRead {
		for call := 0; call < idsPerClockRead; call++ {
			id := must(c.nextID())
			if id <= c.last {
				log.Fatalf("id %d is not above the previous id %d", id, c.last)
			}
			c.last = id
		}
	}
	return ids / time.Since(begun).Seconds()
}

func main() {
	if len(os.Args) != 7 {
		log.Fatal("usage: take_ids buffer|redis URL SEQUENCE WARM_IDS WARM_SECONDS SECONDS")
	}
	argument := func(index int) float64 { return must(strconv.ParseFloat(os.Args[index], 64)) }
	warmIDs, warmSeconds, seconds := argument(4), argument(5), argument(6)
	c := caller{nextID: open(os.Args[1], os.Args[2], os.Args[3])}
	c.take(warmSeconds, warmIDs)
	rate := c.take(seconds, math.Inf(1))
	versions := map[string]string{"Go": strings.TrimPrefix(runtime.Version(), "go"), "Go client": highwater.Version}
	if redigoVersion != "" {
		versions["Redigo"] = redigoVersion
	}
	must(os.Stdout.Write(append(must(json.Marshal(map[string]any{"ids_per_second": rate, "versions": versions})), '\n')))
}
