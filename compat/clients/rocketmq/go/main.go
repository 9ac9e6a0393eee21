// The application for the Go client, with its default TLS; apps.py describes it.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	mq "github.com/apache/rocketmq-clients/golang/v5"
	"github.com/apache/rocketmq-clients/golang/v5/credentials"
)

var (
	ctx        = context.Background()
	failedOnce sync.Map
)

func config(group string) *mq.Config {
	keys := &credentials.SessionCredentials{AccessKey: os.Args[3], AccessSecret: os.Args[4]}
	return &mq.Config{Endpoint: os.Args[1], ConsumerGroup: group, Credentials: keys}
}

func process(group string, message *mq.MessageView) mq.ConsumerResult {
	body := string(message.GetBody())
	fmt.Printf("got %s %s %d %d %s/%s/%s\n", group, body, message.GetDeliveryAttempt(), time.Now().UnixMilli(),
		*message.GetTag(), strings.Join(message.GetKeys(), ""), message.GetProperties()["p"])
	if _, again := failedOnce.LoadOrStore(group+body, true); body == "poison" || body == "flaky" && !again {
		return mq.FAILURE
	}
	return mq.SUCCESS
}

func receive(group string, consumer mq.SimpleConsumer) {
	for {
		messages, err := consumer.Receive(ctx, 16, 20*time.Second)
		for _, message := range messages {
			if process(group, message) == mq.SUCCESS {
				err = consumer.Ack(ctx, message)
			} else {
				err = consumer.ChangeInvisibleDuration(message, time.Second)
			}
		}
		if err != nil {
			log.Print(err)
			time.Sleep(200 * time.Millisecond)
		}
	}
}

func listener(group string) mq.MessageListener {
	return &mq.FuncMessageListener{Consume: func(it *mq.MessageView) mq.ConsumerResult { return process(group, it) }}
}

func follow(group, name string) error {
	consumer, err := mq.NewLitePushConsumer(config(group), mq.NewLitePushConsumerConfig(os.Args[2], 30*time.Second),
		mq.WithPushMessageListener(listener(group)), mq.WithPushAwaitDuration(5*time.Second))
	if err == nil {
		err = consumer.Start()
	}
	if err != nil {
		return err
	}
	return consumer.SubscribeLite(name)
}

func consume(verb, group, topic string) error {
	topics := map[string]*mq.FilterExpression{topic: mq.SUB_ALL}
	if verb == "push" {
		consumer, err := mq.NewPushConsumer(config(group), mq.WithPushSubscriptionExpressions(topics),
			mq.WithPushMessageListener(listener(group)), mq.WithPushAwaitDuration(5*time.Second))
		if err != nil {
			return err
		}
		return consumer.Start()
	}
	consumer, err := mq.NewSimpleConsumer(config(group), mq.WithSimpleSubscriptionExpressions(topics),
		mq.WithSimpleAwaitDuration(5*time.Second))
	if err == nil {
		err = consumer.Start()
		go receive(group, consumer)
	}
	return err
}

func run(producer mq.Producer, verb, name, argument string) error {
	message := &mq.Message{Topic: os.Args[2], Body: []byte(name)}
	message.SetTag("t")
	message.SetKeys("k")
	message.AddProperty("p", "v")
	number, _ := strconv.ParseInt(argument, 10, 64)
	switch verb {
	case "push", "simple":
		return consume(verb, name, argument)
	case "commit", "rollback", "orphan":
		transaction := producer.BeginTransaction()
		if _, err := producer.SendWithTransaction(ctx, message, transaction); err != nil || verb == "orphan" {
			return err
		}
		if verb == "commit" {
			return transaction.Commit()
		}
		return transaction.RollBack()
	case "follow":
		return follow(name, argument)
	case "lite":
		message.SetLiteTopic(argument)
	case "fifo":
		message.SetMessageGroup(argument)
	case "priority":
		message.SetPriority(int32(number))
	case "delay", "recall":
		message.SetDelayTimestamp(time.UnixMilli(number))
	}
	receipts, err := producer.Send(ctx, message)
	if err == nil && verb == "recall" {
		_, err = producer.Recall(ctx, message.Topic, receipts[0].RecallHandle)
	}
	return err
}

func check(message *mq.MessageView) mq.TransactionResolution {
	if strings.HasPrefix(string(message.GetBody()), "undone") {
		return mq.ROLLBACK
	}
	return mq.COMMIT
}

func main() {
	producer, err := mq.NewProducer(config(""), mq.WithTopics(os.Args[2]),
		mq.WithTransactionChecker(&mq.TransactionChecker{Check: check}))
	if err == nil {
		err = producer.Start()
	}
	if err != nil {
		log.Fatal(err)
	}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		words := strings.Fields(input.Text() + " -")
		if err := run(producer, words[0], words[1], words[2]); err != nil {
			fmt.Println("failed", err)
		} else {
			fmt.Println("done")
		}
	}
}
