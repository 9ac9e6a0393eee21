package main

import (
	"github.com/IBM/sarama"

	"walser/compat/bridge"
)

type transactional struct {
	producer
	client        *client
	group, source string
}

func (c *client) OpenTransactional(name, group, source string) (bridge.Transactional, error) {
	zero := int32(0)
	all := writing(bridge.ProducerOptions{Partition: &zero, Codec: "none", Idempotent: true})
	all.Producer.Transaction.ID = name
	all.Producer.Transaction.Retry.Max = int(bridge.CallTime / all.Producer.Transaction.Retry.Backoff)
	writer, err := sarama.NewSyncProducer(c.bootstrap, all)
	return &transactional{producer{writer: writer, partition: &zero}, c, group, source}, err
}

func (t *transactional) Begin() error {
	return t.writer.BeginTxn()
}

func (t *transactional) SendTo(topic string, records []bridge.Record) error {
	t.topic = topic
	return t.Send(records)
}

func (t *transactional) Consume(count int) ([]bridge.Record, error) {
	records, err := t.client.take(t.group, t.source, count, false)
	if err != nil {
		return nil, err
	}
	last := &sarama.ConsumerMessage{Topic: t.source, Offset: records[count-1].Offset}
	return records, t.writer.AddMessageToTxn(last, t.group, nil)
}

func (t *transactional) End(commit bool) error {
	if commit {
		return t.writer.CommitTxn()
	}
	return t.writer.AbortTxn()
}
