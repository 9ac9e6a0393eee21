// Publishes to replicated queues of AMQP, streams of JetStream or topics of MQTT, and prints the rate and the latency of the acknowledgements.
// Its arguments are the URLs of the nodes.
package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	amqp "github.com/rabbitmq/amqp091-go"
)

var (
	connections = flag.Int("connections", 1, "connections, which are spread over the nodes")
	window      = flag.Int("window", 1, "messages in flight on each connection")
	rate        = flag.Int("rate", 0, "messages a second; 0 sends as many as the window allows")
	size        = flag.Int("bytes", 1000, "the size of a message")
	queues      = flag.Int("queues", 12, "queues, streams or topics")
	warmUp      = flag.Duration("warm-up", time.Second, "the time before the measurement")
	measured    = flag.Duration("time", 3*time.Second, "the time of the measurement")
)

// A client is one connection. Each call returns when the server has confirmed it.
type client struct {
	create  func(queue string)
	remove  func(queue string)
	publish func(queue string, body []byte)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func dialAMQP(url string) client {
	channel := must(must(amqp.Dial(url)).Channel())
	check(channel.Confirm(false))
	go func() {
		for returned := range channel.NotifyReturn(make(chan amqp.Return)) {
			log.Fatal("no queue took a message for ", returned.RoutingKey)
		}
	}()

	return client{
		create: func(queue string) {
			must(channel.QueueDeclare(queue, true, false, false, false, amqp.Table{"x-queue-type": "quorum"}))
		},
		remove: func(queue string) { must(channel.QueueDelete(queue, false, false, false)) },
		publish: func(queue string, body []byte) {
			message := amqp.Publishing{DeliveryMode: amqp.Persistent, Body: body}
			if !must(channel.PublishWithDeferredConfirm("", queue, true, false, message)).Wait() {
				log.Fatal("the server refused a message")
			}
		},
	}
}

func dialJetStream(url string) client {
	streams := must(jetstream.New(must(nats.Connect(url)), jetstream.WithDefaultTimeout(time.Minute)))
	return client{
		create: func(queue string) {
			must(streams.CreateStream(context.Background(), jetstream.StreamConfig{Name: queue, Replicas: flag.NArg()}))
		},
		remove:  func(queue string) { check(streams.DeleteStream(context.Background(), queue)) },
		publish: func(queue string, body []byte) { must(streams.Publish(context.Background(), queue, body)) },
	}
}

// dialMQTT publishes with QoS 1. The empty client id lets the server choose one.
func dialMQTT(url string) client {
	wait := func(token mqtt.Token) {
		token.Wait()
		check(token.Error())
	}
	options := mqtt.NewClientOptions().AddBroker(url).SetAutoReconnect(false)
	connection := mqtt.NewClient(options.SetConnectionLostHandler(func(_ mqtt.Client, err error) { check(err) }))
	wait(connection.Connect())

	// A topic of MQTT needs no declaration.
	return client{
		create:  func(string) {},
		remove:  func(string) {},
		publish: func(queue string, body []byte) { wait(connection.Publish("load/"+queue, 1, false, body)) },
	}
}

func dial(number int) client {
	url := flag.Arg(number % flag.NArg())
	if strings.HasPrefix(url, "amqp") {
		return dialAMQP(url)
	}
	if strings.HasPrefix(url, "mqtt") {
		return dialMQTT(url)
	}
	return dialJetStream(url)
}

func queueName(number int) string {
	return fmt.Sprintf("load-%d-%d", os.Getpid(), number%*queues)
}

// send has one message in flight. With a rate, a late acknowledgement also counts for the message that it delays.
func send(to client, sender int, start time.Time) (latencies []time.Duration) {
	body := make([]byte, *size)
	must(rand.Read(body))

	for number := sender; ; number += *connections * *window {
		sent := time.Now()
		if *rate > 0 {
			sent = start.Add(time.Duration(number) * time.Second / time.Duration(*rate))
			if early := time.Until(sent); early > 0 {
				time.Sleep(early)
				sent = time.Now()
			}
		}

		to.publish(queueName(number), body)
		if time.Since(start) > *warmUp+*measured {
			return latencies
		}
		if time.Since(start) > *warmUp {
			latencies = append(latencies, time.Since(sent))
		}
	}
}

func main() {
	flag.Parse()
	for number := range *queues {
		owner := dial(number)
		owner.create(queueName(number))
		owner.publish(queueName(number), nil)
		defer owner.remove(queueName(number))
	}
	clients := make([]client, *connections)
	for number := range clients {
		clients[number] = dial(number)
	}

	var senders sync.WaitGroup
	found := make([][]time.Duration, *connections**window)
	start := time.Now()
	for sender := range found {
		senders.Go(func() { found[sender] = send(clients[sender%len(clients)], sender, start) })
	}
	senders.Wait()

	all := slices.Concat(found...)
	slices.Sort(all)
	check(json.NewEncoder(os.Stdout).Encode(map[string]any{
		"achieved_rate": float64(len(all)) / measured.Seconds(),
		"latency":       map[string]int64{"p50_us": all[len(all)/2].Microseconds(), "p99_us": all[len(all)*99/100].Microseconds()},
	}))
}
