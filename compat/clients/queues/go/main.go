// A share consumer on franz-go. workers.py describes what it does and prints.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	var failed atomic.Bool
	options := []kgo.Opt{
		kgo.SeedBrokers(strings.Split(os.Args[1], ",")...), kgo.ShareGroup(os.Args[2]), kgo.ConsumeTopics(os.Args[2]),
		kgo.ShareMaxRecords(20), kgo.FetchMaxWait(200 * time.Millisecond),
		kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
			if !results.Ok() {
				log.Print(results.Error())
				failed.Store(true)
			}
		}),
	}
	if os.Args[3] == "record_limit" {
		options = append(options, kgo.ShareMaxRecordsStrict())
	}
	client, err := kgo.NewClient(options...)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	running, stop := context.WithCancel(context.Background())
	go func() {
		_, _ = fmt.Scanln()
		stop()
	}()
	for running.Err() == nil {
		fetches := client.PollFetches(running)
		fetches.EachError(func(topic string, partition int32, err error) { log.Print(topic, partition, err) })
		var finished []string
		for _, record := range fetches.Records() {
			value := string(record.Value)
			fmt.Println("got", value, record.DeliveryCount(), time.Now().UnixMilli())
			kind, _, _ := strings.Cut(value, "-")
			switch {
			case kind == "poison", kind == "flaky" && record.DeliveryCount() == 1:
				record.Ack(kgo.AckRelease)
				continue
			case kind == "bad":
				record.Ack(kgo.AckReject)
			case kind == "slow":
				record.Ack(kgo.AckRenew)
				_ = client.FlushAcks(running)
				record.Ack(kgo.AckAccept)
			default:
				record.Ack(kgo.AckAccept)
			}
			finished = append(finished, value)
		}
		if client.FlushAcks(context.Background()) == nil && !failed.Swap(false) {
			fmt.Println("confirmed", strings.Join(finished, " "))
		}
	}
}
