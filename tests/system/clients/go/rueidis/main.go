// Command rueidis runs counters, a subscriber and a client-side cache with rueidis, locks with
// rueidislock, and a second cache with rueidisaside.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/redis/rueidis"
	"github.com/redis/rueidis/rueidisaside"
	"github.com/redis/rueidis/rueidislock"

	"clients/workload"
)

func options() rueidis.ClientOption {
	options := rueidis.ClientOption{InitAddress: workload.Addresses}
	if workload.Connection == "sentinel" {
		options.Sentinel.MasterSet = "mymaster"
	}
	return options
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func addLock(name string) {
	// The default of 20 ms is too short for a write on a busy machine.
	settings := rueidislock.LockerOption{ClientOption: options(), TryNextAfter: time.Second}
	locker := must(rueidislock.NewLocker(settings))
	workload.Lock(name, func(key string) (func() error, error) {
		// The timer bounds the wait, so that a contender notices a new round.
		ctx, cancel := context.WithCancel(context.Background())
		timer := time.AfterFunc(5*time.Second, cancel)
		_, release, err := locker.WithContext(ctx, key)
		if !timer.Stop() || errors.Is(err, context.Canceled) {
			err = workload.ErrBusy
		}
		return func() error {
			release()
			cancel()
			return nil
		}, err
	})
}

func subscribe(client rueidis.Client) {
	for {
		command := client.B().Subscribe().Channel("news").Build()
		log.Print(client.Receive(context.Background(), command, func(message rueidis.PubSubMessage) {
			workload.Receive(message.Channel, message.Message)
		}))
		time.Sleep(100 * time.Millisecond)
	}
}

func addCacheAside(ctx context.Context) {
	cache := must(rueidisaside.NewClient(rueidisaside.ClientOption{ClientOption: options()}))
	var database atomic.Int64
	load := func(context.Context, string) (string, error) { return fmt.Sprint(database.Load()), nil }
	increment := func() (int64, error) { return database.Add(1), cache.Del(ctx, "record") }
	workload.Cache("cache-aside", increment, func() (int64, error) {
		text, err := cache.Get(ctx, time.Hour, "record", load)
		if err != nil {
			return 0, err
		}
		return strconv.ParseInt(text, 10, 64)
	})
}

func main() {
	ctx, client := context.Background(), must(rueidis.NewClient(options()))
	workload.Counters(func(key string) (int64, error) {
		return client.Do(ctx, client.B().Incr().Key(key).Build()).AsInt64()
	})
	addLock("lock-a")
	addLock("lock-b")

	workload.Publisher("news", func(message string) error {
		return client.Do(ctx, client.B().Publish().Channel("news").Message(message).Build()).Error()
	})
	go subscribe(client)

	writer := must(rueidis.NewClient(options()))
	increment := func() (int64, error) {
		return writer.Do(ctx, writer.B().Incr().Key("page").Build()).AsInt64()
	}
	workload.Cache("cache", increment, func() (int64, error) {
		return client.DoCache(ctx, client.B().Get().Key("page").Cache(), time.Hour).AsInt64()
	})
	addCacheAside(ctx)
	workload.Run()
}
