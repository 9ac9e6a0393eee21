package main

import (
	"github.com/twmb/franz-go/pkg/kgo"

	"walser/compat/bridge"
)

// transactional has a session if it has a group. The session adds the offsets when it commits.
type transactional struct {
	producer
	session *kgo.GroupTransactSession
}

func (c *client) OpenTransactional(name, group, source string) (bridge.Transactional, error) {
	options := c.options(kgo.TransactionalID(name), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	if group == "" {
		opened, err := kgo.NewClient(options...)
		return &transactional{producer: producer{client: opened}}, err
	}
	session, err := kgo.NewGroupTransactSession(append(options, subscribing(group, source)...)...)
	if err != nil {
		return nil, err
	}
	return &transactional{producer{client: session.Client()}, session}, nil
}

func (t *transactional) Begin() error {
	if t.session != nil {
		return t.session.Begin()
	}
	return t.client.BeginTransaction()
}

func (t *transactional) SendTo(topic string, records []bridge.Record) error {
	t.topic = topic
	return t.Send(records)
}

func (t *transactional) Consume(count int) ([]bridge.Record, error) {
	return take(t.client, count)
}

func (t *transactional) End(commit bool) error {
	ctx, done := soon()
	defer done()
	if t.session == nil {
		return t.client.EndTransaction(ctx, kgo.TransactionEndTry(commit))
	}
	committed, err := t.session.End(ctx, kgo.TransactionEndTry(commit))
	if err == nil && committed != commit {
		return &bridge.CodedError{Code: "REBALANCE_IN_PROGRESS", Text: "the session has aborted the transaction"}
	}
	return err
}
