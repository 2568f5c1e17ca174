// Command go-redis runs counters and a subscriber with go-redis, and locks with redsync.
package main

import (
	"context"
	"errors"
	"log"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"

	"clients/workload"
)

func connect() redis.UniversalClient {
	switch workload.Connection {
	case "sentinel":
		options := redis.FailoverOptions{MasterName: "mymaster", SentinelAddrs: workload.Addresses}
		return redis.NewFailoverClient(&options)
	case "cluster":
		return redis.NewClusterClient(&redis.ClusterOptions{Addrs: workload.Addresses})
	default:
		return redis.NewClient(&redis.Options{Addr: workload.Addresses[0]})
	}
}

func addLock(name string, client redis.UniversalClient) {
	locks := redsync.New(goredis.NewPool(client))
	workload.Lock(name, func(key string) (func() error, error) {
		mutex := locks.NewMutex(key)
		err := mutex.Lock()
		var taken *redsync.ErrTaken
		if errors.Is(err, redsync.ErrFailed) || errors.As(err, &taken) {
			err = workload.ErrBusy
		}
		return func() error {
			_, err := mutex.Unlock()
			return err
		}, err
	})
}

func main() {
	ctx, client := context.Background(), connect()
	workload.Counters(func(key string) (int64, error) { return client.Incr(ctx, key).Result() })
	addLock("lock-a", client)
	addLock("lock-b", connect())

	subscription := client.Subscribe(ctx, "news")
	if _, err := subscription.Receive(ctx); err != nil {
		log.Fatal(err)
	}
	workload.Publisher("news", func(message string) error {
		return client.Publish(ctx, "news", message).Err()
	})
	go func() {
		for message := range subscription.Channel() {
			workload.Receive(message.Channel, message.Payload)
		}
	}()
	workload.Run()
}
