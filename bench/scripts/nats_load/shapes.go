package main

import (
	"context"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"log"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

var payload = make([]byte, payloadBytes)

// await repeats a first request while the leaders of a new service are not elected yet.
func await(connection *nats.Conn, subject string) *nats.Msg {
	for end := time.Now().Add(patience); ; time.Sleep(20 * time.Millisecond) {
		reply, err := connection.Request(subject, payload, patience)
		if !errors.Is(err, nats.ErrNoResponders) || time.Now().After(end) {
			return must(reply, err)
		}
	}
}

func requests() figures {
	for range workers {
		listen("echo", "workers", func(request *nats.Msg) { check(request.Respond(request.Data)) })
	}
	callers := lanes()
	return measure(len(callers), func(lane int) {
		if reply := must(callers[lane].Request("echo", payload, patience)); len(reply.Data) != payloadBytes {
			log.Fatal("a wrong reply: ", reply)
		}
	})
}

// fanOut counts deliveries. An operation ends when its message has reached all subscribers.
func fanOut() figures {
	publishers := lanes()
	arrived, complete := make([]atomic.Int64, len(publishers)), make([]chan struct{}, len(publishers))
	for lane := range complete {
		complete[lane] = make(chan struct{}, 1)
	}
	for range *count {
		listen("news", "", func(message *nats.Msg) {
			if lane := binary.BigEndian.Uint32(message.Data); arrived[lane].Add(1)%int64(*count) == 0 {
				complete[lane] <- struct{}{}
			}
		})
	}
	found := measure(len(publishers), func(lane int) {
		check(publishers[lane].Publish("news", append(binary.BigEndian.AppendUint32(nil, uint32(lane)), payload[4:]...)))
		select {
		case <-complete[lane]:
		case <-time.After(patience):
			log.Fatal("a message has not reached all subscribers")
		}
	})
	found["done"] *= float64(*count)
	return found
}

func events() figures {
	var publishers []jetstream.JetStream
	connections := lanes()
	for _, connection := range connections {
		publishers = append(publishers, must(jetstream.New(connection, jetstream.WithDefaultTimeout(patience))))
	}
	if *hasStream {
		must(publishers[0].CreateStream(context.Background(),
			jetstream.StreamConfig{Name: "events", Subjects: []string{"events.*"}, Storage: jetstream.FileStorage}))
	}
	await(connections[0], "events.first")
	var lastID atomic.Int64
	return measure(len(publishers), func(lane int) {
		var options []jetstream.PublishOpt
		if *hasIDs {
			options = append(options, jetstream.WithMsgID(strconv.FormatInt(lastID.Add(1), 10)))
		}
		if must(publishers[lane].Publish(context.Background(), "events."+strconv.Itoa(lane), payload, options...)).Duplicate {
			log.Fatal("a new event counts as a duplicate")
		}
	})
}

func idle() figures {
	const dialers = 50
	mark("empty")
	together(dialers, func(first int) {
		for number := first; number < *count; number += dialers {
			listen(fmt.Sprint("device.", number), "", func(*nats.Msg) {})
		}
	})
	// The server returns what it needed only for a moment.
	time.Sleep(*duration)
	mark("end")
	return figures{"count": float64(*count)}
}

// counter is an actor. If it is durable, its state and its reply are the number of its calls.
func counter(call *nats.Msg) {
	if call.Header.Get("Walser-Epoch") == "" {
		log.Fatal("the subject is not declared as keyed")
	}
	reply := &nats.Msg{Data: make([]byte, 8)}
	if *isDurable {
		copy(reply.Data, must(base64.StdEncoding.DecodeString(call.Header.Get("Walser-State"))))
		binary.BigEndian.PutUint64(reply.Data, binary.BigEndian.Uint64(reply.Data)+1)
		reply.Header = nats.Header{"Walser-Set-State": {base64.StdEncoding.EncodeToString(reply.Data)}}
	}
	check(call.RespondMsg(reply))
}

// actors activates all actors, and then calls them in turn. Each lane has its own, so it knows what they must answer.
func actors() figures {
	for range workers {
		listen("counter.*", "workers", counter)
	}
	callers := lanes()
	share, calls := *count/len(callers), make([]int, len(callers))
	call := func(lane int) {
		reply := await(callers[lane], "counter."+strconv.Itoa(lane*share+calls[lane]%share))
		if len(reply.Data) != 8 || *isDurable && binary.BigEndian.Uint64(reply.Data) != uint64(calls[lane]/share+1) {
			log.Fatal("a wrong reply: ", reply.Header, reply.Data)
		}
		calls[lane]++
	}
	mark("empty")
	began := time.Now()
	together(len(callers), func(lane int) {
		for range share {
			call(lane)
		}
	})
	activation := time.Since(began)
	found := measure(len(callers), call)
	found["count"], found["activation_seconds"] = float64(share*len(callers)), activation.Seconds()
	return found
}
