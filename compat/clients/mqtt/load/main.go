// The load of bench.py. It prints "begin" and "end" around what is measured, and then its figures as JSON.
package main

import (
	"encoding/binary"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

var (
	address  = flag.String("address", "127.0.0.1:1883", "the server")
	shape    = flag.String("shape", "pairs", "pairs, fan-out, fan-in, idle, return, retained or sessions")
	count    = flag.Int("count", 100, "pairs, subscribers, publishers, connections, names or sessions")
	qos      = flag.Int("qos", 1, "0 or 1")
	window   = flag.Int("window", 20, "messages of a publisher that have not reached all their subscribers")
	duration = flag.Duration("duration", 5*time.Second, "how long to measure")
	began    = time.Now()
)

const payloadBytes, members, workers = 32, 10, 200

// source is a publisher. Its window bounds the backlog of a server, so that the latency means something.
type source struct {
	room    chan struct{}
	arrived atomic.Int64
}

type flow struct {
	sources     []source
	copies      int64
	deliveries  atomic.Int64
	isMeasuring atomic.Bool
	lock        sync.Mutex
	latencies   []time.Duration
}

func (it *flow) subscribe(connection *client) {
	for {
		payload := connection.receive()
		from := &it.sources[binary.BigEndian.Uint32(payload)]
		if from.arrived.Add(1)%it.copies == 0 {
			select {
			case <-from.room:
			default:
				log.Fatal("a message has arrived twice")
			}
		}
		if it.deliveries.Add(1)%16 == 0 && it.isMeasuring.Load() {
			it.lock.Lock()
			it.latencies = append(it.latencies, time.Since(began)-time.Duration(binary.BigEndian.Uint64(payload[4:])))
			it.lock.Unlock()
		}
	}
}

func (it *flow) publish(connection *client, number int, name string) {
	payload, unacknowledged := binary.BigEndian.AppendUint32(nil, uint32(number)), 0
	payload = append(payload, make([]byte, payloadBytes-4)...)
	for {
		select {
		case it.sources[number].room <- struct{}{}:
		default:
			connection.flush()
			it.sources[number].room <- struct{}{}
		}
		for ; unacknowledged >= *window; unacknowledged-- {
			connection.awaitAck()
		}
		binary.BigEndian.PutUint64(payload[4:], uint64(time.Since(began)))
		connection.publish(name, payload, *qos, 0)
		unacknowledged += *qos
	}
}

// each calls work for the numbers below end, with some at a time.
func each(end int, work func(int)) {
	var next atomic.Int64
	var group sync.WaitGroup
	for range workers {
		group.Go(func() {
			for number := int(next.Add(1)) - 1; number < end; number = int(next.Add(1)) - 1 {
				work(number)
			}
		})
	}
	group.Wait()
}

func traffic() map[string]float64 {
	run := fmt.Sprint("r", os.Getpid())
	publishers, subscribers, copies := *count, *count, 1
	name := func(number int) string { return fmt.Sprint(run, "/", number) }
	filter := name
	switch *shape {
	case "fan-out":
		publishers, copies, filter = 1, *count, func(int) string { return name(0) }
	case "fan-in":
		subscribers, filter = members, func(int) string { return "$share/g/" + run + "/+" }
	}
	it := &flow{sources: make([]source, publishers), copies: int64(copies)}
	for number := range it.sources {
		it.sources[number].room = make(chan struct{}, *window)
	}
	each(subscribers, func(number int) {
		connection := dial(fmt.Sprint(run, "s", number), *shape == "pairs")
		connection.subscribe(filter(number), *qos)
		go it.subscribe(connection)
	})
	each(publishers, func(number int) { go it.publish(dial(fmt.Sprint(run, "p", number), false), number, name(number)) })
	time.Sleep(*duration / 3)
	fmt.Println("begin")
	before := it.deliveries.Load()
	it.isMeasuring.Store(true)
	time.Sleep(*duration)
	done := it.deliveries.Load() - before
	fmt.Println("end")
	it.lock.Lock()
	slices.Sort(it.latencies)
	if len(it.latencies) == 0 {
		log.Fatal("nothing has arrived")
	}
	p99 := it.latencies[len(it.latencies)*99/100]
	return map[string]float64{"count": float64(done), "seconds": duration.Seconds(), "p99_ms": p99.Seconds() * 1000}
}

// timed returns the seconds of some work.
func timed(work func()) float64 {
	start := time.Now()
	work()
	return time.Since(start).Seconds()
}

// fill publishes one message for each number, and waits until all are acknowledged.
func fill(name func(int) string, retain byte) {
	each(workers, func(worker int) {
		connection, open := dial(fmt.Sprint("filler", worker), false), 0
		for number := worker; number < *count || open > 0; number += workers {
			if number < *count {
				connection.publish(name(number), make([]byte, payloadBytes), 1, retain)
				open++
			}
			if open >= *window || number >= *count {
				connection.awaitAck()
				open--
			}
		}
		connection.close()
	})
}

func size() map[string]float64 {
	name := func(number int) string { return fmt.Sprint("plant/", number/1000, "/", number%1000, "/state") }
	figures := map[string]float64{"count": float64(*count)}
	fmt.Println("begin")
	switch *shape {
	case "idle":
		open := make([]*client, *count)
		figures["seconds"] = timed(func() {
			each(*count, func(number int) {
				open[number] = dial(fmt.Sprint("sensor-", number), false)
				open[number].subscribe(name(number), 1)
			})
		})
		defer func() { open[0].close() }()
	case "return":
		open := make([]*client, *count)
		figures["seconds"] = timed(func() {
			each(*count, func(number int) {
				open[number] = dial(fmt.Sprint("sensor-", number), true)
				open[number].subscribe(name(number), 1)
			})
		})
		// Each device gets a message, which shows that its subscription has outlived the kill.
		figures["read_seconds"] = timed(func() {
			fmt.Println("restart")
			_, _ = fmt.Scanln()
			each(*count, func(number int) {
				open[number].socket.Close()
				open[number] = dial(fmt.Sprint("sensor-", number), true)
			})
			fill(name, 0)
			each(*count, func(number int) { open[number].receive() })
		})
		defer func() { open[0].close() }()
	case "retained":
		figures["seconds"] = timed(func() { fill(name, 1) })
		figures["read_seconds"] = timed(func() {
			connection := dial("reader", false)
			connection.subscribe("plant/#", 0)
			for range *count {
				connection.receive()
			}
		})
	case "sessions":
		figures["seconds"] = timed(func() {
			each(*count, func(number int) {
				connection := dial(fmt.Sprint("sensor-", number), true)
				connection.subscribe(name(number), 1)
				connection.close()
			})
			fill(name, 0)
		})
		figures["read_seconds"] = timed(func() {
			each(*count, func(number int) {
				connection := dial(fmt.Sprint("sensor-", number), true)
				connection.receive()
				connection.close()
			})
		})
	}
	// The server returns what it needed only for a moment.
	time.Sleep(3 * time.Second)
	fmt.Println("end")
	time.Sleep(200 * time.Millisecond)
	return figures
}

func main() {
	flag.Parse()
	measure := size
	if slices.Contains([]string{"pairs", "fan-out", "fan-in"}, *shape) {
		measure = traffic
	}
	must(json.NewEncoder(os.Stdout).Encode(measure()))
}
