// Server places an order for each request to /ITEM. With BUG=1, it only logs an error, and still reports success.
package main

import (
	"log"
	"net/http"
	"os"
	"strings"

	"shop"
)

func main() {
	brokers := strings.Split(os.Getenv("KAFKA_BOOTSTRAP_SERVERS"), ",")
	http.HandleFunc("/", func(response http.ResponseWriter, request *http.Request) {
		if err := shop.PlaceOrder(brokers, "orders", request.URL.Path[1:]); err != nil {
			log.Print(err)
			if os.Getenv("BUG") == "" {
				response.WriteHeader(http.StatusServiceUnavailable)
			}
		}
	})
	log.Fatal(http.ListenAndServe(os.Args[1], nil))
}
