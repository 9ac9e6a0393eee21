package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"flag"
	"fmt"
	"io"
	"log"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

var objectMegabytes = flag.Int("object-mb", 100, "the size of an object")

const (
	// The operations in flight while a stream or a bucket is filled.
	fillWindow = 200
	// How long a client waits for an answer that a dead node may owe it.
	failoverRetry = 250 * time.Millisecond
	// The time for one object, or for a failover.
	longPatience = 5 * time.Minute
)

var background = context.Background()

// addresses has one entry for each node. Each stream has a replica on all of them.
func addresses() []string { return strings.Split(*address, ",") }

func jetStreamAt(node int) jetstream.JetStream {
	connection := must(nats.Connect(addresses()[node], nats.NoReconnect(), nats.Timeout(patience)))
	return must(jetstream.New(connection, jetstream.WithDefaultTimeout(patience)))
}

// create repeats the creation of a stream while a new cluster cannot place it yet.
// It returns the node that leads the stream, so that neither server's figures include a further hop.
func create(stream string, attempt func(jetstream.JetStream) error) (leader int) {
	js := jetStreamAt(0)
	defer js.Conn().Close()
	for end := time.Now().Add(patience); ; time.Sleep(100 * time.Millisecond) {
		if err := attempt(js); err == nil {
			break
		} else if time.Now().After(end) {
			log.Fatal(err)
		}
	}
	if len(addresses()) == 1 {
		return 0
	}

	cluster := must(js.Stream(background, stream)).CachedInfo().Cluster
	for node := range addresses() {
		connection := jetStreamAt(node).Conn()
		name := connection.ConnectedServerName()
		connection.Close()
		if cluster != nil && name == cluster.Leader {
			return node
		}
	}
	log.Fatalf("the stream's information names no node as its leader: %+v", cluster)
	return 0
}

func newStream() jetstream.JetStream {
	return jetStreamAt(create("LOAD", func(js jetstream.JetStream) error {
		_, err := js.CreateStream(background, jetstream.StreamConfig{Name: "LOAD", Subjects: []string{"load.*"}, Replicas: len(addresses())})
		return err
	}))
}

func newBucket() (bucket jetstream.KeyValue, leader int) {
	leader = create("KV_load", func(js jetstream.JetStream) error {
		_, err := js.CreateKeyValue(background, jetstream.KeyValueConfig{Bucket: "load", Replicas: len(addresses())})
		return err
	})
	return must(jetStreamAt(leader).KeyValue(background, "load")), leader
}

func key(number int) string { return "key-" + strconv.Itoa(number) }

// fillBucket puts each of the -count keys once.
func fillBucket(bucket jetstream.KeyValue) {
	together(fillWindow, func(lane int) {
		for number := lane; number < *count; number += fillWindow {
			must(bucket.Put(background, key(number), payload))
		}
	})
}

// timed measures work that ends by itself, and that returns how much it has done.
func timed(work func(end time.Time) int) figures {
	mark("begin")
	began := time.Now()
	done := work(began.Add(*duration))
	seconds := time.Since(began).Seconds()
	mark("end")
	return figures{"done": float64(done), "seconds": seconds}
}

func streamPublishes() figures {
	js := newStream()
	var ids atomic.Int64
	return measure(*window, func(int) {
		var options []jetstream.PublishOpt
		if *hasIDs {
			options = append(options, jetstream.WithMsgID(strconv.FormatInt(ids.Add(1), 10)))
		}
		must(js.Publish(background, "load.a", payload, options...))
	})
}

// pulls drains a backlog until the time is over. A message counts once its acknowledgement is confirmed.
func pulls() figures {
	js := newStream()
	filled := time.Now().Add(*warmUp + *duration)
	together(fillWindow, func(int) {
		for time.Now().Before(filled) {
			must(js.Publish(background, "load.a", payload))
		}
	})
	consumer := must(js.CreateConsumer(background, "LOAD", jetstream.ConsumerConfig{Durable: "load", MaxAckPending: *window}))
	backlog := int64(consumer.CachedInfo().NumPending)

	return timed(func(end time.Time) int {
		deliveries := make(chan jetstream.Msg, *window)
		// With pulls as small as the window, nats.go can stall on either server. MaxAckPending limits the window.
		consuming := must(consumer.Consume(func(message jetstream.Msg) { deliveries <- message }, jetstream.PullMaxMessages(20**window)))
		defer consuming.Stop()

		ctx, cancel := context.WithDeadline(background, end.Add(patience))
		defer cancel()
		var claimed, confirmed atomic.Int64
		together(*window, func(int) {
			for time.Now().Before(end) && claimed.Add(1) <= backlog {
				select {
				case message := <-deliveries:
					check(message.DoubleAck(ctx))
					confirmed.Add(1)
				case <-ctx.Done():
					log.Fatal("the consumer gets no more messages")
				}
			}
		})
		return int(confirmed.Load())
	})
}

func bucketPuts() figures {
	bucket, _ := newBucket()
	var turns atomic.Int64
	return measure(*window, func(int) { must(bucket.Put(background, key(int(turns.Add(1))%*count), payload)) })
}

func bucketGets() figures {
	bucket, _ := newBucket()
	fillBucket(bucket)
	var turns atomic.Int64
	return measure(*window, func(int) { must(bucket.Get(background, key(int(turns.Add(1))%*count))) })
}

// objects repeats a transfer of one object until the time is over, and counts megabytes.
func objects(transfer func(context.Context, jetstream.ObjectStore, []byte)) figures {
	js := jetStreamAt(create("OBJ_load", func(js jetstream.JetStream) error {
		_, err := js.CreateObjectStore(background, jetstream.ObjectStoreConfig{Bucket: "load", Replicas: len(addresses())})
		return err
	}))
	store := must(js.ObjectStore(background, "load"))
	content := make([]byte, *objectMegabytes*1_000_000)
	rand.Read(content)
	ctx, cancel := context.WithTimeout(background, longPatience)
	defer cancel()
	putObject(ctx, store, content)

	return timed(func(end time.Time) (megabytes int) {
		for megabytes == 0 || time.Now().Before(end) {
			transfer(ctx, store, content)
			megabytes += *objectMegabytes
		}
		return megabytes
	})
}

func putObject(ctx context.Context, store jetstream.ObjectStore, content []byte) {
	must(store.Put(ctx, jetstream.ObjectMeta{Name: "object"}, bytes.NewReader(content)))
}

// getObject relies on the client, which compares the digest.
func getObject(ctx context.Context, store jetstream.ObjectStore, _ []byte) {
	object := must(store.Get(ctx, "object"))
	defer object.Close()
	must(io.Copy(io.Discard, object))
}

func objectPuts() figures { return objects(putObject) }
func objectGets() figures { return objects(getObject) }

// manyKeys fills a bucket. In a cluster it then has the leader killed, with the mark "kill NODE".
// The failover lasts until an old key has been read and updated, which needs the state of all subjects.
func manyKeys() figures {
	bucket, leader := newBucket()
	mark("empty")
	fillBucket(bucket)
	mark("end")
	found := figures{"count": float64(*count)}
	if len(addresses()) == 1 {
		return found
	}

	bucket = must(jetStreamAt((leader+1)%len(addresses())).KeyValue(background, "load"))
	mark(fmt.Sprint("kill ", leader))
	began := time.Now()
	for !updatesOldKey(bucket) {
		if time.Since(began) > longPatience {
			log.Fatal("the bucket has no new leader")
		}
		time.Sleep(10 * time.Millisecond)
	}
	found["failover_seconds"] = time.Since(began).Seconds()
	return found
}

func updatesOldKey(bucket jetstream.KeyValue) bool {
	ctx, cancel := context.WithTimeout(background, failoverRetry)
	defer cancel()
	entry, err := bucket.Get(ctx, key(0))
	if err != nil {
		return false
	}
	if !slices.Equal(entry.Value(), payload) {
		log.Fatal("a key has lost its value")
	}
	_, err = bucket.Update(ctx, key(0), payload, entry.Revision())
	return err == nil
}
