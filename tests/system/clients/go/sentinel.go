// Command sentinel runs go-redis' Sentinel client on SENTINEL_PORTS until standard input closes.
// A job writes a key, which is read back later. It prints the events of applications/journal.rs.
package main

import (
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"gopkg.in/redis.v5"
)

const (
	// Jobs that are acknowledged and not yet collected.
	window  = 5
	pause   = 10 * time.Millisecond
	timeout = 50 * time.Second
)

func record(event string, job int) {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &now); err != nil {
		log.Fatal(err)
	}
	fmt.Println(event, job, now.Nano())
}

func isConnectionError(err error) bool {
	var network net.Error
	return errors.Is(err, io.EOF) || errors.As(err, &network) ||
		strings.Contains(err.Error(), "all sentinels are unreachable")
}

// retry repeats a command while it has no connection. Any other error ends the program.
func retry(command func() (string, error)) string {
	deadline := time.Now().Add(timeout)
	for {
		reply, err := command()
		if err == nil {
			return reply
		}
		if !isConnectionError(err) || time.Now().After(deadline) {
			log.Fatal(err)
		}
		time.Sleep(pause)
	}
}

func key(job int) string {
	return fmt.Sprint("go-redis:", job)
}

func submit(client *redis.Client, job int) {
	retry(func() (string, error) { return client.Set(key(job), job, 0).Result() })
	record("acknowledged", job)
}

func collect(client *redis.Client, job int) {
	result := retry(func() (string, error) { return client.Get(key(job)).Result() })
	if result != fmt.Sprint(job) {
		log.Fatalf("job %d returned %q", job, result)
	}
	record("completed", job)
}

func main() {
	options := redis.FailoverOptions{MasterName: "mymaster"}
	for _, port := range strings.Split(os.Getenv("SENTINEL_PORTS"), ",") {
		options.SentinelAddrs = append(options.SentinelAddrs, "127.0.0.1:"+port)
	}
	client := redis.NewFailoverClient(&options)

	var isStopping atomic.Bool
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		isStopping.Store(true)
	}()
	next, oldest := 0, 0
	for ; !isStopping.Load(); next++ {
		submit(client, next)
		if next-oldest >= window {
			collect(client, oldest)
			oldest++
		}
		time.Sleep(pause)
	}
	for ; oldest < next; oldest++ {
		collect(client, oldest)
	}
}
