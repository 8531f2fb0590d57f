// Command goclients runs the commands of test_old_clients.py with Sarama 1.38 or librdkafka 1.9.
//
// The build tag sarama or librdkafka selects the library.
package main

import (
	"bufio"
	"fmt"
	"os"
	"strconv"
	"strings"
)

// A client's methods may panic with an error, which becomes the response.
type client interface {
	connect(address string, login []string)
	produce(topic, mode string, values []string)
	transact(topic, group string)
	consume(topic, group string, count int) []string
	administer(command string, words []string) []string
}

func run(c client, command string, words []string) []string {
	switch command {
	case "connect":
		c.connect(words[0], words[1:])
	case "produce":
		c.produce(words[0], words[1], words[2:])
	case "transact":
		c.transact(words[0], words[1])
	case "consume":
		return c.consume(words[0], words[1], must(strconv.Atoi(words[2])))
	default:
		return c.administer(command, words)
	}
	return nil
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
	fmt.Println("ok", strings.Join(run(c, words[0], words[1:]), " "))
}

func main() {
	c := newClient()
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		respond(c, strings.Fields(lines.Text()))
	}
}
