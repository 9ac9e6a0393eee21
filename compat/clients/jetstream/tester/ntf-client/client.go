// Package ntfclient gives the tests of nats.go nodes of Walser where they ask for nats-server.
//
// It has the part of the real package's API that the JetStream tests use. A test that asks for a
// setting of nats-server fails, and its output names the setting.
package ntfclient

import (
	"crypto/tls"
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
)

// CreateOption names a feature of nats-server that Walser does not have.
type CreateOption string

func WithAccounts(string) CreateOption         { return "accounts" }
func WithSystemAccount(string) CreateOption    { return "a system account" }
func WithAuthorization(string) CreateOption    { return "an authorization block" }
func WithLeafNode(string) CreateOption         { return "leaf nodes" }
func WithJetStream(body string) CreateOption   { return CreateOption("jetstream { " + body + " }") }
func WithGeneratedTLS(...TLSOpt) CreateOption  { return "generated certificates" }
func TLSSANs(...string) TLSOpt                 { return TLSOpt{} }
func TLSConfig(*Instance) (*tls.Config, error) { return nil, errors.ErrUnsupported }

// TLSOpt and TLSMaterial only let the helpers of the tests compile.
type (
	TLSOpt      struct{}
	TLSMaterial struct{ CAPEM, ClientCertPEM, ClientKeyPEM string }
)

// Client creates instances.
type Client struct{}

// Instance is one node or a cluster.
type Instance struct {
	Servers []*Server
	TLS     *TLSMaterial
}

func New(testing.TB, string, ...nats.Option) *Client { return &Client{} }

func (*Client) Close(testing.TB) {}

// CreateServer starts one node. Walser serves JetStream whether the test asks for it or not.
func (client *Client) CreateServer(t testing.TB, jetStream bool, options ...CreateOption) *Instance {
	t.Helper()
	return client.CreateCluster(t, 1, jetStream, options...)
}

// CreateCluster starts nodes, and returns when the first one sees all of them.
func (*Client) CreateCluster(t testing.TB, size int, _ bool, options ...CreateOption) *Instance {
	t.Helper()
	if len(options) > 0 {
		t.Fatalf("Walser has no equivalent of these settings of nats-server: %q", options)
	}

	instance := &Instance{}
	// A node that fails to start ends the test before it can register its own cleanup.
	t.Cleanup(func() { instance.Destroy(t) })
	for range size {
		server := newServer(t)
		if len(instance.Servers) > 0 {
			server.join = instance.Servers[0].kafkaAddress()
		}
		instance.Servers = append(instance.Servers, server)
		server.start(t)
		server.awaitGreeting(t)
	}
	if size > 1 {
		await(t, "all nodes", func() bool { return instance.Servers[0].nodesAlive() == size })
	}
	return instance
}

// WaitForJetStream returns when JetStream's API answers.
func (*Client) WaitForJetStream(t testing.TB, connection *nats.Conn) {
	t.Helper()
	await(t, "JetStream", func() bool {
		_, err := connection.Request("$JS.API.INFO", nil, time.Second)
		return err == nil
	})
}

// Destroy kills the nodes and removes their data. A second call does nothing.
func (instance *Instance) Destroy(t testing.TB) {
	for _, server := range instance.Servers {
		server.destroy(t)
	}
}

// StopServer stops a node cleanly.
func (*Instance) StopServer(t testing.TB, server *Server) {
	t.Helper()
	server.stop(t)
}

// StartServer starts a stopped node with its data and its ports.
func (instance *Instance) StartServer(t testing.TB, server *Server) {
	t.Helper()
	server.start(t)
	// A node of a cluster may not serve clients until the test has started enough of the others.
	if len(instance.Servers) == 1 {
		server.awaitGreeting(t)
	}
}
