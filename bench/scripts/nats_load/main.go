// The load of nats_speed.py and jetstream_speed.py, with nats.go. It prints the marks "empty", "begin" and "end", and then its figures as JSON.
// After each mark it waits for a line, so that the server's CPU time and memory are read at that point.
package main

import (
	"bufio"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
)

var (
	address     = flag.String("address", "127.0.0.1:4222", "the server; for JetStream, all nodes with commas between them")
	shape       = flag.String("shape", "requests", "requests, fan-out, events, idle or actors; for JetStream publishes, pulls, puts, gets, object-puts, object-gets or keys")
	count       = flag.Int("count", 100, "subscribers, idle connections, actors or keys")
	connections = flag.Int("connections", 1, "of the callers or publishers")
	window      = flag.Int("window", 1, "operations in flight on each of them")
	hasIDs      = flag.Bool("ids", false, "whether events have a Nats-Msg-Id")
	hasStream   = flag.Bool("stream", false, "whether to create a stream of JetStream for the events")
	isDurable   = flag.Bool("durable", false, "whether each call changes its actor's state")
	warmUp      = flag.Duration("warm-up", time.Second, "how long to run before measuring")
	duration    = flag.Duration("duration", 3*time.Second, "how long to measure")
	input       = bufio.NewScanner(os.Stdin)
)

const payloadBytes, workers, patience = 128, 4, 20 * time.Second

type figures map[string]float64

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func mark(name string) {
	fmt.Println(name)
	input.Scan()
}

// connect makes a connection whose loss or error ends the run, since the figures would be wrong.
func connect() *nats.Conn {
	return must(nats.Connect(*address, nats.NoReconnect(), nats.Timeout(patience),
		nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) { log.Fatal(err) }),
		nats.ClosedHandler(func(lost *nats.Conn) { log.Fatal("a connection is lost: ", lost.LastError()) })))
}

// listen subscribes on a new connection, and returns when the server knows it.
func listen(subject, queue string, handle nats.MsgHandler) {
	connection := connect()
	must(connection.QueueSubscribe(subject, queue, handle))
	check(connection.Flush())
}

// lanes has a connection for each operation that may be in flight.
func lanes() (all []*nats.Conn) {
	for range *connections {
		all = append(all, slices.Repeat([]*nats.Conn{connect()}, *window)...)
	}
	return all
}

// together runs work for each number below end at the same time, and waits for all.
func together(end int, work func(int)) {
	var group sync.WaitGroup
	for number := range end {
		group.Go(func() { work(number) })
	}
	group.Wait()
}

// measure repeats an operation in each lane. It counts and times those that end between the marks.
func measure(lanes int, operation func(lane int)) figures {
	var isMeasuring, isOver atomic.Bool
	var seconds float64
	var clock sync.WaitGroup
	clock.Go(func() {
		time.Sleep(*warmUp)
		mark("begin")
		began := time.Now()
		isMeasuring.Store(true)
		time.Sleep(*duration)
		isMeasuring.Store(false)
		seconds = time.Since(began).Seconds()
		mark("end")
		isOver.Store(true)
	})
	times := make([][]time.Duration, lanes)
	together(lanes, func(lane int) {
		for !isOver.Load() {
			began := time.Now()
			operation(lane)
			if isMeasuring.Load() {
				times[lane] = append(times[lane], time.Since(began))
			}
		}
	})
	clock.Wait()
	all := slices.Concat(times...)
	if len(all) == 0 {
		log.Fatal("no operation has ended")
	}
	slices.Sort(all)
	return figures{"done": float64(len(all)), "seconds": seconds, "p99_ms": all[len(all)*99/100].Seconds() * 1000}
}

func main() {
	flag.Parse()
	run, isKnown := map[string]func() figures{
		"requests": requests, "fan-out": fanOut, "events": events, "idle": idle, "actors": actors,
		"publishes": streamPublishes, "pulls": pulls, "puts": bucketPuts, "gets": bucketGets,
		"object-puts": objectPuts, "object-gets": objectGets, "keys": manyKeys}[*shape]
	if !isKnown {
		log.Fatal("no such shape: ", *shape)
	}
	check(json.NewEncoder(os.Stdout).Encode(run()))
}
