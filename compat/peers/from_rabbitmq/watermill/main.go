// Uses Watermill's AMQP adapter in its usual configurations, and prints what arrives as one JSON object.
//
// The argument is the broker's URL.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill-amqp/v3/pkg/amqp"
	"github.com/ThreeDotsLabs/watermill/message"
	amqp091 "github.com/rabbitmq/amqp091-go"
)

var logger = watermill.NewStdLogger(false, false)

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

type subscription struct {
	subscriber *amqp.Subscriber
	messages   <-chan *message.Message
}

func subscribe(config amqp.Config, topic string) subscription {
	subscriber, err := amqp.NewSubscriber(config, logger)
	must(err)
	messages, err := subscriber.Subscribe(context.Background(), topic)
	must(err)
	return subscription{subscriber, messages}
}

// Takes some deliveries, and closes the subscriber. It rejects the first delivery of the payload "retry".
func (s subscription) take(count int) []string {
	var seen []string
	hasRejected := false
	for range count {
		select {
		case next := <-s.messages:
			seen = append(seen, fmt.Sprintf("%s %s %s", next.UUID, next.Payload, next.Metadata.Get("shop")))
			if string(next.Payload) == "retry" && !hasRejected {
				hasRejected = true
				next.Nack()
			} else {
				next.Ack()
			}
		case <-time.After(15 * time.Second):
			log.Fatalf("only %q arrived", seen)
		}
	}

	must(s.subscriber.Close())
	return seen
}

func publish(config amqp.Config, topic string, payloads ...string) {
	var messages []*message.Message
	for number, payload := range payloads {
		next := message.NewMessage(fmt.Sprint(number), []byte(payload))
		next.Metadata.Set("shop", "north")
		messages = append(messages, next)
	}

	publisher, err := amqp.NewPublisher(config, logger)
	must(err)
	must(publisher.Publish(topic, messages...))
	must(publisher.Close())
}

func workQueue(url string) []string {
	config := amqp.NewDurableQueueConfig(url)
	config.Publish.ConfirmDelivery = true
	worker := subscribe(config, "work")
	publish(config, "work", "a", "retry", "b")
	return worker.take(4)
}

func fanout(url string) [][]string {
	configOf := func(group string) amqp.Config {
		return amqp.NewDurablePubSubConfig(url, amqp.GenerateQueueNameTopicNameWithSuffix(group))
	}
	billing := subscribe(configOf("billing"), "orders")
	shipping := subscribe(configOf("shipping"), "orders")
	publish(configOf(""), "orders", "a", "b")
	return [][]string{billing.take(2), shipping.take(2)}
}

func transaction(url string) []string {
	config := amqp.NewDurableQueueConfig(url)
	config.Publish.Transactional = true
	worker := subscribe(config, "batch")
	publish(config, "batch", "a", "b", "c")
	return worker.take(3)
}

// Two subscribers in turn read the same stream from its start.
func replay(url string) [][]string {
	config := amqp.NewDurableQueueConfig(url)
	config.Publish.ConfirmDelivery = true
	config.Queue.Arguments = map[string]any{"x-queue-type": "stream"}
	config.Consume.Arguments = map[string]any{"x-stream-offset": "first"}
	// Watermill's default marshaler refuses the numeric header x-stream-offset.
	config.Marshaler = withoutOffset{}

	first := subscribe(config, "history")
	publish(config, "history", "a", "b", "c")
	return [][]string{first.take(3), subscribe(config, "history").take(3)}
}

type withoutOffset struct{ amqp.DefaultMarshaler }

func (m withoutOffset) Unmarshal(delivery amqp091.Delivery) (*message.Message, error) {
	delete(delivery.Headers, "x-stream-offset")
	return m.DefaultMarshaler.Unmarshal(delivery)
}

func main() {
	url := os.Args[1]
	must(json.NewEncoder(os.Stdout).Encode(map[string]any{
		"work queue":  workQueue(url),
		"fanout":      fanout(url),
		"transaction": transaction(url),
		"replay":      replay(url),
	}))
}
