package main

import (
	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"walser/compat/bridge"
)

// transactional has a consumer if it has a group.
type transactional struct {
	*producer
	consumer *kafka.Consumer
}

func (c *client) OpenTransactional(name, group, source string) (bridge.Transactional, error) {
	zero := int32(0)
	writer, err := c.producer(bridge.ProducerOptions{Partition: &zero, Codec: "none", Idempotent: true},
		kafka.ConfigMap{"transactional.id": name})
	if err != nil {
		return nil, err
	}
	ctx, done := soon()
	defer done()
	t := &transactional{producer: writer}
	if err = t.writer.InitTransactions(ctx); err == nil && group != "" {
		t.consumer, err = c.subscribed(group, source)
	}
	return t, err
}

func (t *transactional) Begin() error {
	return t.writer.BeginTransaction()
}

func (t *transactional) SendTo(topic string, records []bridge.Record) error {
	t.topic = topic
	return t.Send(records)
}

func (t *transactional) Consume(count int) ([]bridge.Record, error) {
	records, err := take(t.consumer, count)
	if err != nil {
		return nil, err
	}
	membership, err := t.consumer.GetConsumerGroupMetadata()
	if err != nil {
		return nil, err
	}
	ctx, done := soon()
	defer done()
	return records, t.writer.SendOffsetsToTransaction(ctx, after(records), membership)
}

func (t *transactional) End(commit bool) error {
	ctx, done := soon()
	defer done()
	if commit {
		return t.writer.CommitTransaction(ctx)
	}
	return t.writer.AbortTransaction(ctx)
}

func (t *transactional) Close() error {
	t.writer.Close()
	if t.consumer == nil {
		return nil
	}
	return t.consumer.Close()
}
