// Runs the requests of test_confirmed_writes.py with go-redis. The test copies recipe.go from the documentation.
//
//	confirm HOST:PORT
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"time"

	"github.com/redis/go-redis/v9"
)

var (
	ctx     = context.Background()
	clients = map[string]*redis.Client{}
	writers = map[string]*ConfirmedWriter{}
)

// prepare returns the request as a function, so that only the main goroutine uses the maps.
func prepare(name string, timeout time.Duration, form, key string) func() (int64, error) {
	if form == "write" || form == "wait" {
		if clients[name] == nil {
			options := redis.FailoverOptions{MasterName: "mymaster", SentinelAddrs: os.Args[1:]}
			clients[name] = redis.NewFailoverClient(&options)
		}
		client := clients[name]
		if form == "write" {
			return func() (int64, error) { return client.SAdd(ctx, key, "x").Result() }
		}
		return func() (int64, error) { return client.Wait(ctx, 1, timeout).Result() }
	}
	if writers[name] == nil {
		writers[name] = NewConfirmedWriter(os.Args[1:], "mymaster", timeout)
	}
	writer := writers[name]
	return func() (int64, error) {
		return 0, writer.Execute(ctx, func(pipe redis.Pipeliner) {
			if form == "transaction" {
				pipe.Do(ctx, "multi")
				pipe.Do(ctx, "sadd", key, "x")
				pipe.Do(ctx, "exec")
			} else {
				pipe.Get(ctx, "missing") // Its redis.Nil is no failure, and must not hide one.
				pipe.SAdd(ctx, key, "x")
			}
		})
	}
}

func main() {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var number, name, form, key string
		var timeoutMs int64
		if _, err := fmt.Sscan(lines.Text(), &number, &name, &timeoutMs, &form, &key); err != nil {
			panic(err)
		}
		request := prepare(name, time.Duration(timeoutMs)*time.Millisecond, form, key)
		go func() {
			if result, err := request(); err != nil {
				fmt.Printf("%s error %q\n", number, err)
			} else {
				fmt.Println(number, "ok", result)
			}
		}()
	}
}
