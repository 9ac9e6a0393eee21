// Load for bench.py, through the official gRPC stub. Each worker has one call under way. Prints one JSON object.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	v2 "github.com/apache/rocketmq-clients/golang/v5/protocol/v2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

var (
	address = flag.String("address", "", "HOST:PORT")
	prefix  = flag.String("topic", "", "the topics have this name and a number")
	topics  = flag.Int64("topics", 1, "how many topics")
	senders = flag.Int("senders", 0, "workers that send")
	readers = flag.Int("receivers", 0, "workers that receive, and acknowledge each message in its own call")
	total   = flag.Int64("messages", 0, "how many messages")
	delay   = flag.Duration("delay", 0, "of each message")
	pace    = flag.Duration("pace", 0, "the time between two messages")

	client                 v2.MessagingServiceClient
	base                   = metadata.AppendToOutgoingContext(context.Background(), "x-mq-client-id", "load", "x-mq-language", "GO", "x-mq-client-version", "5.1.4")
	group                  = &v2.Resource{Name: "load"}
	body                   = make([]byte, 1024)
	sent, received, failed atomic.Int64
	lock                   sync.Mutex
	times                  []time.Duration
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// Repeats a call until it succeeds.
func insist[R any, A interface{ GetStatus() *v2.Status }](call func(context.Context, R, ...grpc.CallOption) (A, error), request R) A {
	for began := time.Now(); ; time.Sleep(20 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(base, 30*time.Second)
		answer, err := call(ctx, request)
		cancel()
		if answer.GetStatus().GetCode() == v2.Code_OK {
			return answer
		}
		if failed.Add(1); time.Since(began) > 2*time.Minute {
			log.Fatal(answer, err)
		}
	}
}

func note(since time.Time) {
	lock.Lock()
	defer lock.Unlock()
	times = append(times, time.Since(since))
}

func route(number int64) *v2.MessageQueue {
	endpoints := &v2.Endpoints{Scheme: v2.AddressScheme_IPv4, Addresses: []*v2.Address{{Host: "127.0.0.1", Port: 1}}}
	topic := &v2.Resource{Name: fmt.Sprint(*prefix, number)}
	return insist(client.QueryRoute, &v2.QueryRouteRequest{Topic: topic, Endpoints: endpoints}).MessageQueues[0]
}

func send(start time.Time) {
	for number := sent.Add(1); number <= *total; number = sent.Add(1) {
		time.Sleep(time.Until(start.Add(time.Duration(number) * *pace)))
		began := time.Now()
		system := &v2.SystemProperties{MessageId: fmt.Sprintf("01%032X", number), BornTimestamp: timestamppb.New(began),
			MessageType: v2.MessageType_NORMAL, BodyEncoding: v2.Encoding_IDENTITY}
		if *delay > 0 {
			system.MessageType, system.DeliveryTimestamp = v2.MessageType_DELAY, timestamppb.New(began.Add(*delay))
		}
		topic := &v2.Resource{Name: fmt.Sprint(*prefix, number%*topics)}
		insist(client.SendMessage, &v2.SendMessageRequest{Messages: []*v2.Message{{Topic: topic, SystemProperties: system, Body: body}}})
		if *readers == 0 {
			note(began)
		}
	}
}

// Notes the time of an acknowledgement, or how late a delayed message is.
func acknowledge(message *v2.Message) {
	began, system := time.Now(), message.SystemProperties
	if *delay > 0 {
		note(system.BornTimestamp.AsTime().Add(*delay))
	} else {
		defer note(began)
	}
	insist(client.AckMessage, &v2.AckMessageRequest{Group: group, Topic: message.Topic,
		Entries: []*v2.AckMessageEntry{{MessageId: system.MessageId, ReceiptHandle: system.GetReceiptHandle()}}})
	received.Add(1)
}

func receive(queue *v2.MessageQueue) {
	request := &v2.ReceiveMessageRequest{Group: group, MessageQueue: queue, BatchSize: 32,
		FilterExpression:  &v2.FilterExpression{Type: v2.FilterType_TAG, Expression: "*"},
		InvisibleDuration: durationpb.New(10 * time.Minute), LongPollingTimeout: durationpb.New(5 * time.Second)}
	for {
		ctx, cancel := context.WithTimeout(base, time.Minute)
		var acknowledging sync.WaitGroup
		stream := must(client.ReceiveMessage(ctx, request))
		for frame, err := stream.Recv(); err != io.EOF; frame, err = stream.Recv() {
			if message := must(frame, err).GetMessage(); message != nil {
				acknowledging.Go(func() { acknowledge(message) })
			} else if code := frame.GetStatus().GetCode(); code > v2.Code_OK && code != v2.Code_MESSAGE_NOT_FOUND {
				log.Fatal(frame)
			}
		}
		acknowledging.Wait()
		cancel()
	}
}

func main() {
	flag.Parse()
	client = v2.NewMessagingServiceClient(must(grpc.Dial(*address, grpc.WithTransportCredentials(insecure.NewCredentials()))))
	queue, telemetry := route(0), must(client.Telemetry(base))
	settings := &v2.Settings{ClientType: v2.ClientType_SIMPLE_CONSUMER.Enum(), RequestTimeout: durationpb.New(3 * time.Second),
		PubSub: &v2.Settings_Subscription{Subscription: &v2.Subscription{Group: group}}}
	must(0, telemetry.Send(&v2.TelemetryCommand{Command: &v2.TelemetryCommand_Settings{Settings: settings}}))
	must(telemetry.Recv())
	go func() {
		for range time.Tick(10 * time.Second) {
			insist(client.Heartbeat, &v2.HeartbeatRequest{Group: group, ClientType: settings.GetClientType()})
		}
	}()
	began := time.Now()
	var sending sync.WaitGroup
	for range *senders {
		sending.Go(func() { send(began) })
	}
	for range *readers {
		go receive(queue)
	}
	for sending.Wait(); *readers > 0 && received.Load() < *total; {
		time.Sleep(time.Millisecond)
	}
	seconds := time.Since(began).Seconds()
	lock.Lock()
	slices.Sort(times)
	must(0, json.NewEncoder(os.Stdout).Encode(map[string]any{
		"seconds": seconds, "p99_ms": times[len(times)*99/100].Seconds() * 1000, "failed": failed.Load()}))
}
