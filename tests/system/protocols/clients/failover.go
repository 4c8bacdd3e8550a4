// Takes ids with pgx. See failover.rs for the input and output. Arguments: pgx URL.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"regexp"
	"time"

	"github.com/jackc/pgx/v4"
)

const attempts = 200

var (
	url        = os.Args[2]
	hosts      = regexp.MustCompile(`@([^,]+),([^/]+)`)
	connection *pgx.Conn
)

func lease() (id int64, err error) {
	if connection == nil {
		if connection, err = pgx.Connect(context.Background(), url); err != nil {
			// In this version, connect_timeout covers all hosts together.
			url = hosts.ReplaceAllString(url, "@$2,$1")
			return 0, err
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), 6*time.Second)
	defer cancel()
	err = connection.QueryRow(ctx, "SELECT nextval('ids')").Scan(&id)
	return id, err
}

func leaseWithRetries() int64 {
	for attempt := 0; attempt < attempts; attempt++ {
		id, err := lease()
		if err == nil {
			return id
		}
		log.Println("pgx", err)
		connection = nil
		time.Sleep(100 * time.Millisecond)
	}
	panic("no attempt succeeded")
}

func main() {
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		if input.Text() == "connect" {
			connection = nil
		}
		fmt.Println(leaseWithRetries())
	}
}
