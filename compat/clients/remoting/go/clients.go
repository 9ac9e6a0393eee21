// The producers and consumers of the Go client.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
)

const timeout = 10 * time.Second

type client interface {
	Start() error
	Shutdown() error
}

var (
	running    sync.Map
	background = context.Background()
)

func run(o order) (any, error) {
	if o.Verb == "start" {
		started, err := create(o.Settings)
		if err != nil {
			return nil, err
		}
		running.Store(o.Name, started)
		return nil, started.Start()
	}
	found, _ := running.Load(o.Name)
	if o.Verb == "stop" {
		return nil, found.(client).Shutdown()
	}
	return send(found, o)
}

func create(s settings) (client, error) {
	switch s.Kind {
	case "producer":
		return rocketmq.NewProducer(producerOptions(s)...)
	case "transactional":
		return rocketmq.NewTransactionProducer(transactions(s), producerOptions(s)...)
	case "pull":
		pull, err := rocketmq.NewPullConsumer(consumerOptions(s)...)
		if err != nil {
			return nil, err
		}
		return &poller{pull, s, make(chan bool)}, pull.Subscribe(s.Topic, selector(s))
	}
	return push(s)
}

func delivery(m *primitive.MessageExt) fields {
	return fields{"body": m.Body, "id": m.MsgId, "topic": m.Topic, "queue": m.Queue.QueueId, "offset": m.QueueOffset,
		"retries": m.ReconsumeTimes, "properties": m.GetProperties()}
}

// byNumber takes the queue that a message names, and otherwise the next one.
type byNumber struct{ others producer.QueueSelector }

func (b byNumber) Select(m *primitive.Message, queues []*primitive.MessageQueue, last string) *primitive.MessageQueue {
	if number, err := strconv.Atoi(m.GetProperty("queue")); err == nil {
		return queues[number]
	}
	return b.others.Select(m, queues, last)
}

func producerOptions(s settings) []producer.Option {
	return []producer.Option{
		producer.WithNameServer(strings.Split(s.Servers, ";")), producer.WithGroupName(s.Group), producer.WithInstanceName(s.Name),
		producer.WithCredentials(primitive.Credentials{AccessKey: s.User, SecretKey: s.Secret}),
		producer.WithSendMsgTimeout(timeout), producer.WithQueueSelector(byNumber{producer.NewRoundRobinQueueSelector()}),
	}
}

type transactions settings

var states = map[string]primitive.LocalTransactionState{
	"commit": primitive.CommitMessageState, "rollback": primitive.RollbackMessageState, "unknown": primitive.UnknowState,
}

func (t transactions) ExecuteLocalTransaction(m *primitive.Message) primitive.LocalTransactionState {
	return states[ask(settings(t), "execute", fields{"body": m.Body})]
}

func (t transactions) CheckLocalTransaction(m *primitive.MessageExt) primitive.LocalTransactionState {
	return states[ask(settings(t), "check", delivery(m))]
}

func message(d draft, queue int) *primitive.Message {
	m := primitive.NewMessage(d.Topic, d.Body).WithTag(d.Tag).WithKeys(d.Keys)
	for name, value := range d.Properties {
		m.WithProperty(name, value)
	}
	if d.Level > 0 {
		m.WithDelayTimeLevel(d.Level)
	}
	if d.DueMs > 0 {
		m.WithProperty("TIMER_DELIVER_MS", strconv.FormatInt(d.DueMs, 10))
	}
	if queue >= 0 {
		m.WithProperty("queue", strconv.Itoa(queue))
	}
	return m
}

// receipts collects the results of sends, which may come from several goroutines.
type receipts struct {
	sync.Mutex
	all []fields
	err error
}

func (r *receipts) add(result *primitive.SendResult, err error) {
	r.Lock()
	defer r.Unlock()
	if err == nil && result.Status != primitive.SendOK {
		err = fmt.Errorf("not SEND_OK: %v", result)
	}
	if r.err = errors.Join(r.err, err); err == nil {
		r.all = append(r.all, fields{"id": result.MsgID, "offset_id": result.OffsetMsgID, "queue": result.MessageQueue.QueueId,
			"offset": result.QueueOffset})
	}
}

func send(sender any, o order) ([]fields, error) {
	var messages []*primitive.Message
	for _, d := range o.Messages {
		messages = append(messages, message(d, o.Queue))
	}
	results, pending := receipts{all: []fields{}}, sync.WaitGroup{}
	plain, _ := sender.(rocketmq.Producer)
	if o.Mode == "batch" {
		results.add(plain.SendSync(background, messages...))
		return results.all, results.err
	}
	for _, m := range messages {
		var err error
		switch o.Mode {
		case "sync":
			results.add(plain.SendSync(background, m))
		case "async":
			pending.Add(1)
			err = plain.SendAsync(background, func(_ context.Context, result *primitive.SendResult, err error) {
				results.add(result, err)
				pending.Done()
			}, m)
		case "oneway":
			err = plain.SendOneWay(background, m)
		case "transaction":
			var result *primitive.TransactionSendResult
			if result, err = sender.(rocketmq.TransactionProducer).SendMessageInTransaction(background, m); err == nil {
				results.add(result.SendResult, nil)
			}
		default:
			var reply *primitive.Message
			if reply, err = plain.Request(background, timeout, m); err == nil {
				results.all = append(results.all, fields{"reply": string(reply.Body)})
			}
		}
		if err != nil {
			return nil, err
		}
	}
	pending.Wait()
	return results.all, results.err
}

func selector(s settings) consumer.MessageSelector {
	if s.Sql != "" {
		return consumer.MessageSelector{Type: consumer.SQL92, Expression: s.Sql}
	}
	return consumer.MessageSelector{Type: consumer.TAG, Expression: s.Tags}
}

func consumerOptions(s settings) []consumer.Option {
	starts := map[string]consumer.ConsumeFromWhere{
		"first": consumer.ConsumeFromFirstOffset, "last": consumer.ConsumeFromLastOffset, "time": consumer.ConsumeFromTimestamp,
	}
	model := consumer.Clustering
	if s.Broadcast {
		model = consumer.BroadCasting
	}
	return []consumer.Option{
		consumer.WithNameServer(strings.Split(s.Servers, ";")), consumer.WithGroupName(s.Group), consumer.WithInstance(s.Name),
		consumer.WithCredentials(primitive.Credentials{AccessKey: s.User, SecretKey: s.Secret}),
		consumer.WithConsumerModel(model), consumer.WithConsumerOrder(s.Kind == "ordered"),
		consumer.WithConsumeFromWhere(starts[s.Start]),
		consumer.WithConsumeTimestamp(time.UnixMilli(s.StartMs).UTC().Format("20060102150405")),
		consumer.WithMaxReconsumeTimes(s.Retries), consumer.WithSuspendCurrentQueueTimeMillis(100 * time.Millisecond),
		consumer.WithRebalanceLockInterval(2 * time.Second),
	}
}

// replier is a consumer with the producer of its replies.
type replier struct {
	rocketmq.PushConsumer
	replies rocketmq.Producer
}

func (r replier) Shutdown() error {
	return errors.Join(r.PushConsumer.Shutdown(), r.replies.Shutdown())
}

func (r replier) reply(request *primitive.MessageExt, text string) {
	reply, err := consumer.CreateReplyMessage(request, nil)
	if err == nil {
		// CreateReplyMessage drops the body that it is given.
		reply.Body = []byte(text)
		_, err = r.replies.SendSync(background, reply)
	}
	if err != nil {
		log.Print("no reply: ", err)
	}
}

func push(s settings) (client, error) {
	pushed, err := rocketmq.NewPushConsumer(consumerOptions(s)...)
	if err != nil {
		return nil, err
	}
	var result client = pushed
	if s.Kind == "replier" {
		replies, err := rocketmq.NewProducer(append(producerOptions(s), producer.WithInstanceName(s.Name+"-replies"))...)
		if err != nil {
			return nil, err
		}
		if err = replies.Start(); err != nil {
			return nil, err
		}
		result = replier{pushed, replies}
	}
	listener := func(ctx context.Context, m ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
		answer := ask(s, "consume", delivery(m[0]))
		if r, replies := result.(replier); replies {
			r.reply(m[0], answer)
		}
		if answer != "again" {
			return consumer.ConsumeSuccess, nil
		}
		if s.Kind == "ordered" {
			return consumer.SuspendCurrentQueueAMoment, nil
		}
		concurrent, _ := primitive.GetConcurrentlyCtx(ctx)
		concurrent.DelayLevelWhenNextConsume = s.RetryLevel
		return consumer.ConsumeRetryLater, nil
	}
	return result, pushed.Subscribe(s.Topic, selector(s), listener)
}

// poller is a pull consumer with its loop.
type poller struct {
	rocketmq.PullConsumer
	settings settings
	over     chan bool
}

func (p *poller) Start() error {
	if err := p.PullConsumer.Start(); err != nil {
		return err
	}
	go func() {
		for {
			select {
			case <-p.over:
				return
			default:
			}
			if batch, err := p.Poll(background, 200*time.Millisecond); err == nil {
				for _, m := range batch.GetMsgList() {
					ask(p.settings, "consume", delivery(m))
				}
				p.ACK(background, batch, consumer.ConsumeSuccess)
			}
		}
	}()
	return nil
}

func (p *poller) Shutdown() error {
	p.over <- true
	return p.PullConsumer.Shutdown()
}
