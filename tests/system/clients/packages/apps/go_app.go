// A worker that takes ids in several goroutines until its standard input closes. It prints each id
// with the number of its goroutine, and exits with status 1 at the first error.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"highwater.invalid/highwater"
)

const goroutines = 4

// take uses single calls in even goroutines, and batches in odd ones.
func take(photos *highwater.Sequence, goroutine int) ([]int64, error) {
	if goroutine%2 == 1 {
		return photos.NextBatch(context.Background(), 3)
	}
	id, err := photos.Next(context.Background())
	return []int64{id}, err
}

func main() {
	// With such small ranges, callers wait for a refill even during a short election.
	client, err := highwater.New(highwater.Config{Timeout: 40 * time.Second, RangeMax: 8})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	photos, err := client.Sequence("photos")
	if err != nil {
		log.Fatal(err)
	}
	var stop atomic.Bool
	var running sync.WaitGroup
	for goroutine := 0; goroutine < goroutines; goroutine++ {
		running.Add(1)
		go func(goroutine int) {
			defer running.Done()
			for !stop.Load() {
				ids, err := take(photos, goroutine)
				if err != nil {
					log.Fatal(err)
				}
				for _, id := range ids {
					fmt.Println(goroutine, id)
				}
				time.Sleep(10 * time.Millisecond) // leaves CPU time for the election
			}
		}(goroutine)
	}
	if _, err := io.Copy(io.Discard, os.Stdin); err != nil {
		log.Fatal(err)
	}
	stop.Store(true)
	running.Wait()
}
