package main

import (
	"github.com/IBM/sarama"
	"github.com/xdg-go/scram"

	"walser/compat/bridge"
)

// exchange gives sarama the SCRAM that it leaves to its user.
type exchange struct{ *scram.ClientConversation }

func (e *exchange) Begin(user, password, actsAs string) error {
	e.ClientConversation = bridge.Must(scram.SHA512.NewClient(user, password, actsAs)).NewConversation()
	return nil
}

func logIn(all *sarama.Config) {
	all.Net.TLS.Config = bridge.TLS()
	all.Net.TLS.Enable = all.Net.TLS.Config != nil
	all.Net.SASL.Enable, all.Net.SASL.User, all.Net.SASL.Password = bridge.User != "", bridge.User, bridge.Password
	all.Net.SASL.Mechanism = sarama.SASLTypeSCRAMSHA512
	all.Net.SASL.SCRAMClientGeneratorFunc = func() sarama.SCRAMClient { return &exchange{} }
}
