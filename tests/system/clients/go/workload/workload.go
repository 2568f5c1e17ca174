// Package workload runs a service's workloads until standard input closes, and prints their
// operations in the format of services/history.rs.
package workload

import (
	"bufio"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const (
	counters = 4
	rest     = 10 * time.Millisecond
	holdTime = 30 * time.Millisecond
)

// Connection is "address", "sentinel" or "cluster", and says what Addresses lead to.
var (
	Connection = os.Getenv("CONNECTION")
	Addresses  = strings.Split(os.Getenv("ADDRESSES"), ",")
)

// ErrBusy means that a lock had another holder for as long as the library waited.
var ErrBusy = errors.New("the lock is held")

var (
	steps []func()
	// round counts the lines of standard input. Each round has its own lock.
	round atomic.Int64
)

func now() int64 {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &now); err != nil {
		log.Fatal(err)
	}
	return now.Nano()
}

func record(operation, name string, start int64, value any, err error) {
	if err != nil {
		value = "error " + strings.ReplaceAll(err.Error(), "\n", " ")
	}
	fmt.Println(operation, name, start, now(), value)
}

func add(operation, name string, step func()) {
	fmt.Println("expect", operation, name)
	steps = append(steps, step)
}

// Counters adds workloads that each increment a key of their own. The first is often busy
// when a fault comes, and the last is nearly always idle.
func Counters(increment func(key string) (int64, error)) {
	for number := range counters {
		name := fmt.Sprint("counter-", number)
		add("increment", name, func() {
			start := now()
			value, err := increment(name)
			record("increment", name, start, value, err)
			time.Sleep(time.Duration(number*number) * rest)
		})
	}
}

// Lock adds a contender for the round's lock.
func Lock(name string, acquire func(key string) (release func() error, err error)) {
	add("hold", name, func() {
		key, start := fmt.Sprint("lock-", round.Load()), now()
		release, err := acquire(key)
		if err != nil {
			if !errors.Is(err, ErrBusy) {
				record("acquire", name, start, key, err)
			}
			return
		}
		start = now()
		time.Sleep(holdTime)
		record("hold", name, start, key, nil)
		start = now()
		record("release", name, start, key, release())
		time.Sleep(holdTime)
	})
}

// Publisher adds a workload that publishes 1, 2, 3 and so on. The subscriber calls Receive.
func Publisher(channel string, publish func(message string) error) {
	number := 0
	add("receive", channel, func() {
		number++
		start := now()
		record("publish", channel, start, number, publish(strconv.Itoa(number)))
	})
}

// Receive reports a message that a subscriber has received.
func Receive(channel, message string) {
	record("receive", channel, now(), message, nil)
}

// Cache adds a workload that increments a value, and reads it through a client-side cache until it
// sees the change. A lost invalidation stops its progress.
func Cache(name string, increment, read func() (int64, error)) {
	add("refresh", name, func() {
		start := now()
		value, err := increment()
		for seen := int64(0); err == nil && seen < value; time.Sleep(rest) {
			seen, err = read()
		}
		record("refresh", name, start, "fresh", err)
	})
}

// Run repeats each workload's step in a goroutine of its own.
func Run() {
	for _, step := range steps {
		go func() {
			for {
				step()
				time.Sleep(rest)
			}
		}()
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		round.Add(1)
	}
}
