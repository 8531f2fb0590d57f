// A Go test that kills the leader of a ZooKeeper ensemble. Run: go test
package orders

import (
	"bufio"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"
)

// up runs `quorate up` for the test. It returns the addresses printed under name, and a function that injects faults.
func up(t *testing.T, service, name string) ([]string, func(words ...string)) {
	folder := t.TempDir()
	command := exec.Command("quorate", "up", "--with-parent", "--data-dir", folder, "--services", service)
	output, err := command.StdoutPipe()
	if err == nil {
		err = command.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		command.Process.Signal(syscall.SIGTERM)
		command.Wait()
	})
	var addresses []string
	for lines := bufio.NewScanner(output); addresses == nil && lines.Scan(); {
		if list, found := strings.CutPrefix(lines.Text(), name+" "); found {
			addresses = strings.Split(list, ",")
		}
	}
	return addresses, func(words ...string) {
		arguments := append([]string{"fault", "--data-dir", folder}, words...)
		if output, err := exec.Command("quorate", arguments...).CombinedOutput(); err != nil {
			t.Fatalf("%s", output)
		}
	}
}

func TestAnOrderOutlivesTheLeader(t *testing.T) {
	addresses, fault := up(t, "zookeeper", "zookeeper")
	client, _, err := zk.Connect(addresses, 10*time.Second, zk.WithLogInfo(false))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	if _, err := client.Create("/order", []byte("apples"), 0, zk.WorldACL(zk.PermAll)); err != nil {
		t.Fatal(err)
	}
	fault("kill", "zookeeper/leader")
	for {
		order, _, err := client.Get("/order")
		if err == nil {
			if string(order) != "apples" {
				t.Fatalf("found %q", order)
			}
			return
		}
	}
}
