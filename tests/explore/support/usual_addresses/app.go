// See app.py.
package main

import (
	"bufio"
	"fmt"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
)

func connect(host, port string) net.Conn {
	client, err := net.Dial("tcp", net.JoinHostPort(host, port))
	if err != nil {
		panic(err)
	}
	return client
}

func call(command ...string) (number int) {
	store := connect("localhost", "6379")
	defer store.Close()
	request := fmt.Sprintf("*%d\r\n", len(command))
	for _, word := range command {
		request += fmt.Sprintf("$%d\r\n%s\r\n", len(word), word)
	}
	store.Write([]byte(request))
	response := bufio.NewReader(store)
	if line, _ := response.ReadString('\n'); strings.HasPrefix(line, "$") && line[1] != '-' {
		fmt.Fscan(response, &number)
	}
	return number
}

func main() {
	for _, path := range strings.Fields(os.Getenv("SOCKETS")) {
		net.Dial("unix", path)
	}
	for _, host := range strings.Fields(os.Getenv("HOSTS")) {
		for _, port := range strings.Fields(os.Getenv("PORTS")) {
			connect(host, port).Close()
		}
	}
	panic(http.ListenAndServe(":8080", http.HandlerFunc(func(response http.ResponseWriter, _ *http.Request) {
		call("SET", "go", strconv.Itoa(call("GET", "go")+1))
		response.WriteHeader(204)
	})))
}
