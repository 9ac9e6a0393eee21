package ntfclient

import (
	"bufio"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

const patience, portsPerNode = 30 * time.Second, 3

// go_tests.py sets these variables. They do not begin with WALSER_, which marks a broker's settings.
var (
	binary    = os.Getenv("TESTER_BINARY")
	work      = os.Getenv("TESTER_WORK")
	freePorts = portPool(strings.Fields(os.Getenv("TESTER_PORTS")))
)

func portPool(ports []string) chan string {
	pool := make(chan string, len(ports))
	for _, port := range ports {
		pool <- port
	}
	return pool
}

// Server is a node of Walser. Its log outlives it.
type Server struct {
	URL string
	// Ports is empty: the tests look only for the port of leaf nodes.
	Ports map[string]int

	// For NATS, Kafka and HTTP, in this order. Empty once the node is destroyed.
	ports     []string
	directory string
	join      string
	// Nil while the node is stopped.
	process *os.Process
	exited  chan error
}

func await(t testing.TB, what string, isDone func() bool) {
	t.Helper()
	for deadline := time.Now().Add(patience); !isDone(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("waited in vain for %s", what)
		}
	}
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newServer(t testing.TB) *Server {
	directory, err := os.MkdirTemp(work, "node-")
	check(t, err)

	server := &Server{directory: directory}
	for range portsPerNode {
		select {
		case port := <-freePorts:
			server.ports = append(server.ports, port)
		default:
			t.Fatal("TESTER_PORTS has too few ports for this test")
		}
	}
	server.URL = "nats://" + server.natsAddress()
	return server
}

func (server *Server) natsAddress() string  { return "127.0.0.1:" + server.ports[0] }
func (server *Server) kafkaAddress() string { return "127.0.0.1:" + server.ports[1] }
func (server *Server) httpAddress() string  { return "127.0.0.1:" + server.ports[2] }
func (server *Server) logPath() string      { return server.directory + ".log" }

func (server *Server) start(t testing.TB) {
	t.Helper()
	if server.process != nil {
		t.Fatal("the node runs already")
	}
	arguments := []string{"start", "--data-dir", filepath.Join(server.directory, "data"),
		"--set", "listeners=PLAINTEXT://" + server.kafkaAddress(),
		"--set", "nats.listeners=" + server.natsAddress(),
		"--set", "http.listeners=" + server.httpAddress(),
		"--set", "rocketmq.listeners=",
		// Their timeouts assume a server that does not sync each message, like nats-server.
		"--set", "log.durability=relaxed",
		// The tests expect a server to stop at once.
		"--set", "nats.lame.duck.ms=0"}
	if server.join != "" {
		arguments = append(arguments, "--join", server.join)
	}

	log, err := os.OpenFile(server.logPath(), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	check(t, err)
	defer log.Close()

	command := exec.Command(binary, arguments...)
	command.Stdout, command.Stderr = log, log
	// A node must not find the marker of an earlier cluster that had its ports.
	command.Env = append(os.Environ(), "XDG_STATE_HOME="+filepath.Join(server.directory, "state"))
	check(t, command.Start())

	exited := make(chan error, 1)
	server.process, server.exited = command.Process, exited
	go func() { exited <- command.Wait() }()
}

// awaitGreeting waits for the node's INFO, which has to prove that the server is Walser.
func (server *Server) awaitGreeting(t testing.TB) {
	t.Helper()
	var name string
	await(t, "the node that writes "+server.logPath(), func() bool {
		if len(server.exited) > 0 {
			t.Fatalf("the node has ended; see %s", server.logPath())
		}
		var err error
		name, err = server.name()
		return err == nil
	})
	if !strings.HasPrefix(name, "walser-") {
		t.Fatalf("the server at %s is %q, not Walser", server.URL, name)
	}
	t.Logf("the server is %s, and its log is %s", name, server.logPath())
}

func (server *Server) name() (string, error) {
	connection, err := net.DialTimeout("tcp", server.natsAddress(), time.Second)
	if err != nil {
		return "", err
	}
	defer connection.Close()

	connection.SetDeadline(time.Now().Add(time.Second))
	line, err := bufio.NewReader(connection).ReadString('\n')
	if err != nil {
		return "", err
	}
	var info struct {
		Name string `json:"server_name"`
	}
	err = json.Unmarshal([]byte(strings.TrimPrefix(line, "INFO ")), &info)
	return info.Name, err
}

// nodesAlive is 0 while this node cannot tell the state of the cluster.
func (server *Server) nodesAlive() (count int) {
	output, err := exec.Command(binary, "cluster", "status", "--output=json", "--bootstrap-server="+server.kafkaAddress()).Output()
	var status struct{ Nodes []struct{ State string } }
	if err != nil || json.Unmarshal(output, &status) != nil {
		return 0
	}
	for _, node := range status.Nodes {
		if node.State == "alive" {
			count++
		}
	}
	return count
}

func (server *Server) stop(t testing.TB) {
	t.Helper()
	if server.process == nil {
		return
	}
	check(t, server.process.Signal(syscall.SIGTERM))
	select {
	case err := <-server.exited:
		server.process = nil
		if err != nil {
			t.Fatalf("the node did not stop cleanly: %v; see %s", err, server.logPath())
		}
	case <-time.After(patience):
		t.Fatalf("the node still runs %v after SIGTERM; see %s", patience, server.logPath())
	}
}

func (server *Server) destroy(t testing.TB) {
	if server.process != nil {
		server.process.Kill()
		<-server.exited
		server.process = nil
	}
	for _, port := range server.ports {
		freePorts <- port
	}
	server.ports = nil
	if err := os.RemoveAll(server.directory); err != nil {
		t.Error(fmt.Errorf("removing the node's data: %w", err))
	}
}
