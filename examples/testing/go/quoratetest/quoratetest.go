// Package quoratetest gives a Go test a Quorate cluster and its fault rules. Copy it into your project.
// It needs only the standard library, and the command quorate on the PATH.
package quoratetest

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// Cluster is a running cluster.
type Cluster struct{ variables map[string]string }

// Rule has the fields of a fault rule, such as "service", "action" and "operation".
type Rule map[string]any

// The script prints the cluster's variables, and then waits for the end of its input. The kernel closes that pipe
// when this process ends, so the cluster is removed even after a panic, a timeout or SIGKILL.
const script = `env -0; printf '\0'; exec cat`

// Start starts a cluster with the options of `quorate run`, and removes it at the end of the test.
// Under `quorate run`, it ignores the options and returns that command's cluster.
func Start(t testing.TB, options ...string) *Cluster {
	t.Helper()
	entries := os.Environ()
	if os.Getenv("QUORATE_FAULTS_URL") == "" {
		entries = run(t, options)
	}
	cluster := &Cluster{map[string]string{}}
	for _, entry := range entries {
		name, value, _ := strings.Cut(entry, "=")
		cluster.variables[name] = value
	}
	return cluster
}

func run(t testing.TB, options []string) (entries []string) {
	t.Helper()
	command := exec.Command("quorate", append(append([]string{"run"}, options...), "--", "sh", "-c", script)...)
	var stderr bytes.Buffer
	command.Stderr = &stderr
	stdin, err := command.StdinPipe()
	check(t, err)
	stdout, err := command.StdoutPipe()
	check(t, err)
	check(t, command.Start())
	t.Cleanup(func() {
		stdin.Close()
		if err := command.Wait(); err != nil {
			t.Errorf("quorate run failed: %v\n%s", err, &stderr)
		}
	})
	for reader := bufio.NewReader(stdout); ; {
		entry, err := reader.ReadString(0)
		if err != nil {
			t.FailNow() // The clean-up reports the reason.
		}
		if entry == "\x00" {
			return entries
		}
		entries = append(entries, strings.TrimSuffix(entry, "\x00"))
	}
}

// Get returns a variable of the cluster, such as KAFKA_BOOTSTRAP_SERVERS.
func (c *Cluster) Get(t testing.TB, name string) string {
	t.Helper()
	value, found := c.variables[name]
	if !found {
		t.Fatalf("the cluster has no variable %s; check --services", name)
	}
	return value
}

// AddRule adds a fault rule until the end of the test. The test fails if the rule has not fired by then.
func (c *Cluster) AddRule(t testing.TB, rule Rule) {
	t.Helper()
	body, err := json.Marshal(rule)
	check(t, err)
	id := c.send(t, http.MethodPost, "/rules", body)
	t.Cleanup(func() { c.send(t, http.MethodDelete, fmt.Sprintf("/rules?id=%d", id), nil) })
}

// send sends a request to the faults API, and returns the id in its response, if there is one.
func (c *Cluster) send(t testing.TB, method, path string, body []byte) int {
	t.Helper()
	request, err := http.NewRequest(method, c.Get(t, "QUORATE_FAULTS_URL")+path, bytes.NewReader(body))
	check(t, err)
	request.Header.Set("Authorization", "Bearer "+c.Get(t, "QUORATE_FAULTS_TOKEN"))
	response, err := http.DefaultClient.Do(request)
	check(t, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	check(t, err)
	result := struct {
		ID    int
		Error any
	}{Error: string(text)}
	_ = json.Unmarshal(text, &result) // DELETE returns a list.
	if response.StatusCode >= 300 {
		t.Fatalf("quorate: %v", result.Error)
	}
	return result.ID
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("quorate: %v", err)
	}
}
