// Writes new keys through go-redis's failover client, and logs the number and time of each acknowledged write.
//
//	sentinelgo OUT PREFIX HOST:PORT,HOST:PORT
package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

func main() {
	out, err := os.OpenFile(os.Args[1], os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		panic(err)
	}
	client := redis.NewFailoverClient(&redis.FailoverOptions{
		MasterName:    "mymaster",
		SentinelAddrs: strings.Split(os.Args[3], ","),
	})
	for number := 0; ; number++ {
		key := fmt.Sprintf("%s%d", os.Args[2], number)
		if err := client.Set(context.Background(), key, "x", 0).Err(); err != nil {
			time.Sleep(4 * time.Millisecond)
			continue
		}
		fmt.Fprintf(out, "%d %.4f\n", number, float64(time.Now().UnixMicro())/1e6)
		time.Sleep(time.Millisecond)
	}
}
