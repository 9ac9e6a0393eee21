package main

import (
	"github.com/segmentio/kafka-go"
	"github.com/segmentio/kafka-go/sasl"
	"github.com/segmentio/kafka-go/sasl/scram"

	"walser/compat/bridge"
)

func init() {
	kafka.DefaultDialer.TLS, kafka.DefaultDialer.SASLMechanism = bridge.TLS(), mechanism()
}

func mechanism() sasl.Mechanism {
	if bridge.User == "" {
		return nil
	}
	return bridge.Must(scram.Mechanism(scram.SHA512, bridge.User, bridge.Password))
}
