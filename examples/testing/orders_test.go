// A Go test that kills the leader of a ZooKeeper ensemble.
// Run: quorate run --services zookeeper -- go test
package orders

import (
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"
)

func TestAnOrderOutlivesTheLeader(t *testing.T) {
	addresses := strings.Split(os.Getenv("ZOOKEEPER_HOSTS"), ",")
	client, _, err := zk.Connect(addresses, 10*time.Second, zk.WithLogInfo(false))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	if _, err := client.Create("/order", []byte("apples"), 0, zk.WorldACL(zk.PermAll)); err != nil {
		t.Fatal(err)
	}
	if output, err := exec.Command("quorate", "fault", "kill", "zookeeper/leader").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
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
