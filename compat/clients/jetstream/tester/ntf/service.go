// Package ntf stands in for the tester service. The tests only check that it accepts a connection;
// the package ntf-client starts their servers without it.
package ntf

import (
	"bufio"
	"context"
	"fmt"
	"net"
)

// Options has the fields that the tests set.
type Options struct{ AdvertiseHost string }

// Service greets NATS clients and answers their pings.
type Service struct{ listener net.Listener }

// New listens on a free port of the loopback interface.
func New(context.Context, Options) (*Service, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	go func() {
		for {
			connection, err := listener.Accept()
			if err != nil {
				return
			}
			go greet(connection)
		}
	}()
	return &Service{listener}, nil
}

func greet(connection net.Conn) {
	defer connection.Close()
	fmt.Fprint(connection, `INFO {"version":"is not used","max_payload":1024}`, "\r\n")
	for lines := bufio.NewScanner(connection); lines.Scan(); {
		if lines.Text() == "PING" {
			fmt.Fprint(connection, "PONG\r\n")
		}
	}
}

func (service *Service) Port() int { return service.listener.Addr().(*net.TCPAddr).Port }

func (service *Service) Close() { service.listener.Close() }
