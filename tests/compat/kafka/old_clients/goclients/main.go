// Command goclients runs the commands of test_old_clients.py with Sarama 1.38 or librdkafka 1.9.
//
//	goclients sarama
//	goclients librdkafka
package main

import (
	"bufio"
	"fmt"
	"os"
	"strings"
)

// A client runs one command. It may panic with an error, which becomes the response.
type client interface {
	run(command string, words []string) []string
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func respond(c client, words []string) {
	defer func() {
		if err := recover(); err != nil {
			fmt.Printf("error %q\n", fmt.Sprint(err))
		}
	}()
	fmt.Println("ok", strings.Join(c.run(words[0], words[1:]), " "))
}

func main() {
	var c client = &librdkafkaClient{}
	if os.Args[1] == "sarama" {
		c = &saramaClient{}
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		respond(c, strings.Fields(lines.Text()))
	}
}
