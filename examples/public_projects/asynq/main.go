// A web app that enqueues a welcome task for each new user, and a worker that runs it. asynq has its default settings.
package main

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"os"

	"github.com/hibiken/asynq"
)

func main() {
	redis, err := asynq.ParseRedisURI(os.Getenv("REDIS_URL"))
	if err != nil {
		log.Fatal(err)
	}
	if os.Args[1] == "worker" {
		if err := asynq.NewServer(redis, asynq.Config{}).Run(asynq.HandlerFunc(welcome)); err != nil {
			log.Fatal(err)
		}
		return
	}
	client := asynq.NewClient(redis)
	http.HandleFunc("POST /users/{name}", func(w http.ResponseWriter, r *http.Request) {
		if _, err := client.Enqueue(asynq.NewTask("welcome", []byte(r.PathValue("name")))); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		w.WriteHeader(http.StatusAccepted)
	})
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), nil))
}

// welcome is idempotent, because asynq may run a task twice.
func welcome(ctx context.Context, task *asynq.Task) error {
	url := os.Getenv("HTTP_URL") + "/welcomes/" + string(task.Payload())
	request, err := http.NewRequestWithContext(ctx, http.MethodPut, url, nil)
	if err != nil {
		return err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("PUT %s: %s", url, response.Status)
	}
	return nil
}
