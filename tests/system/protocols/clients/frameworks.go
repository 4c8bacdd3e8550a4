// Prints the ids that 4 goroutines take through a client's pool.
//
// Usage: frameworks.go pgx|go-redis PORT
package main

import (
	"context"
	"fmt"
	"os"
	"sync"

	"github.com/jackc/pgx/v4/pgxpool"
	"gopkg.in/redis.v5"
)

// A source returns the next id.
type source func() (int64, error)

func pgx(address string) source {
	ctx := context.Background()
	pool, err := pgxpool.Connect(ctx, "postgres://app@"+address+"/ids")
	check(err)
	check(pool.Ping(ctx))
	return func() (id int64, err error) {
		err = pool.QueryRow(ctx, "SELECT nextval($1)", "orders").Scan(&id)
		return id, err
	}
}

func goRedis(address string) source {
	client := redis.NewClient(&redis.Options{Addr: address})
	return func() (int64, error) { return client.Incr("orders").Result() }
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	libraries := map[string]func(string) source{"pgx": pgx, "go-redis": goRedis}
	take := libraries[os.Args[1]]("127.0.0.1:" + os.Args[2])
	var workers sync.WaitGroup
	for worker := 0; worker < 4; worker++ {
		workers.Add(1)
		go func() {
			defer workers.Done()
			for round := 0; round < 50; round++ {
				id, err := take()
				check(err)
				fmt.Println(id)
			}
		}()
	}
	workers.Wait()
}
