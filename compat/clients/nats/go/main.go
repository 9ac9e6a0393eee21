// The program for nats.go. apps.py describes the scenarios.
package main

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"reflect"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nats.go/micro"
)

const patience = 40 * time.Second

var (
	name         = os.Args[2]
	urls         = os.Args[3:]
	turn         int
	caller, host *nats.Conn
)

func check(err error) {
	if err != nil {
		log.Output(2, err.Error())
		os.Exit(1)
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Output(2, err.Error())
		os.Exit(1)
	}
	return value
}

func expect(what string, found, wanted any) {
	if !reflect.DeepEqual(found, wanted) {
		log.Fatalf("%s: expected %v, found %v", what, wanted, found)
	}
}

func until(what string, condition func() bool) {
	for end := time.Now().Add(patience); !condition(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			log.Fatalf("waited in vain for %s", what)
		}
	}
}

func connect() *nats.Conn {
	turn++
	return must(nats.Connect(urls[turn%len(urls)], nats.NoReconnect(), nats.Timeout(patience)))
}

func listen(subject, queue string) chan *nats.Msg {
	arrived := make(chan *nats.Msg, 1000)
	must(host.ChanQueueSubscribe(subject, queue, arrived))
	check(host.Flush())
	return arrived
}

func next(arrived chan *nats.Msg) *nats.Msg {
	until("a message", func() bool { return len(arrived) > 0 })
	return <-arrived
}

func serve(on *nats.Conn, subject string, handle nats.MsgHandler) *nats.Subscription {
	subscription := must(on.QueueSubscribe(subject, "q", handle))
	check(on.Flush())
	return subscription
}

func echo(call *nats.Msg) { check(call.Respond(call.Data)) }

func ask(subject, body string) string {
	return string(must(caller.Request(subject, []byte(body), patience)).Data)
}

func together(count int, task func(int)) {
	var group sync.WaitGroup
	for number := range count {
		group.Go(func() { task(number) })
	}
	group.Wait()
}

func publish() {
	arrived := listen(name, "")
	for number := range 1000 {
		check(caller.Publish(name, fmt.Append(nil, number)))
	}
	for number := range 1000 {
		expect("the message", string(next(arrived).Data), strconv.Itoa(number))
	}
}

func wildcards() {
	one, rest := listen(name+".*.x", ""), listen(name+".a.>", "")
	for _, tail := range []string{"a", "b.x", "a.x.y", "b.y", "a.x"} {
		check(caller.Publish(name+"."+tail, []byte(tail)))
	}
	expect("the matches", fmt.Sprintf("%s %s, %s %s", next(one).Data, next(one).Data, next(rest).Data, next(rest).Data), "b.x a.x, a.x.y a.x")
}

func queue() {
	first, second := listen(name, "q"), listen(name, "q")
	for number := range 200 {
		check(caller.Publish(name, fmt.Append(nil, number)))
	}
	until("200 messages", func() bool { return len(first)+len(second) >= 200 })
	check(host.Flush())
	expect("the messages of both members", len(first)+len(second), 200)
	seen := map[string]bool{}
	for _, member := range []chan *nats.Msg{first, second} {
		expect("whether a member got some", len(member) > 0, true)
		for len(member) > 0 {
			seen[string(next(member).Data)] = true
		}
	}
	expect("the different messages", len(seen), 200)
}

func headers() {
	arrived, sent := listen(name, ""), nats.Header{"Color": {"red", "blue"}, "trace-id": {"a: b"}}
	check(caller.PublishMsg(&nats.Msg{Subject: name, Header: sent}))
	expect("the headers", next(arrived).Header, sent)
}

func request() {
	serve(host, name, echo)
	for _, isOld := range []bool{false, true} {
		caller.Opts.UseOldRequestStyle = isOld
		expect("the reply", ask(name, "hello"), "hello")
	}
}

func parallel() {
	serve(host, name, echo)
	together(10_000, func(number int) { expect("the reply", ask(name, strconv.Itoa(number)), strconv.Itoa(number)) })
}

func unanswered() {
	_, err := caller.Request(name, nil, patience)
	expect("the error", err, nats.ErrNoResponders)
}

func drain() {
	var served atomic.Int64
	serve(host, name, func(call *nats.Msg) { served.Add(1); echo(call) })
	go func() {
		until("requests", func() bool { return served.Load() >= 50 })
		serve(connect(), name, echo)
		check(host.Drain())
	}()
	together(8, func(int) {
		for !host.IsClosed() {
			expect("the reply", ask(name, "hello"), "hello")
		}
	})
}

func services() {
	greet := micro.HandlerFunc(func(call micro.Request) {
		if len(call.Data()) == 0 {
			check(call.Error("400", "no name", nil))
		} else {
			check(call.Respond(fmt.Appendf(nil, "hello %s", call.Data())))
		}
	})
	must(micro.AddService(host, micro.Config{Name: name, Version: "1.0.0", Endpoint: &micro.EndpointConfig{Subject: name, Handler: greet}}))
	check(host.Flush())
	expect("the reply", ask(name, "ada"), "hello ada")
	expect("the code", must(caller.Request(name, nil, patience)).Header.Get(micro.ErrorCodeHeader), "400")
	for _, verb := range []string{"PING", "INFO"} {
		var identity micro.ServiceIdentity
		check(json.Unmarshal([]byte(ask("$SRV."+verb+"."+name, "")), &identity))
		expect("the name in "+verb, identity.Name, name)
	}
	// The service counts a request after its reply.
	until("two requests in STATS", func() bool {
		var stats micro.Stats
		check(json.Unmarshal([]byte(ask("$SRV.STATS."+name, "")), &stats))
		return stats.Endpoints[0].NumRequests == 2
	})
}

func findJetStream() {
	deadline, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	account := must(must(jetstream.New(caller)).AccountInfo(deadline))
	expect("the limit of streams", account.Limits.MaxStreams, -1)
}

func counter() {
	for round := range 2 {
		worker := connect()
		serve(worker, name+".*", func(call *nats.Msg) {
			state := must(base64.StdEncoding.DecodeString(call.Header.Get("Walser-State")))
			sum := fmt.Append(nil, must(strconv.Atoi("0"+string(state)))+must(strconv.Atoi(string(call.Data))))
			check(call.RespondMsg(&nats.Msg{Data: sum, Header: nats.Header{"Walser-Set-State": {base64.StdEncoding.EncodeToString(sum)}}}))
		})
		for _, key := range []string{".a", ".b"} {
			together(20, func(int) { ask(name+key, "1") })
			expect("the sum of "+key, ask(name+key, "0"), strconv.Itoa(20*round+20))
		}
		check(worker.Drain())
		until("the end of the drain", worker.IsClosed)
	}
}

func main() {
	log.SetFlags(log.Lshortfile)
	caller, host = connect(), connect()
	map[string]func(){
		"publish": publish, "wildcards": wildcards, "queue": queue, "headers": headers, "request": request, "parallel": parallel,
		"unanswered": unanswered, "drain": drain, "micro": services, "jetstream": findJetStream, "counter": counter,
	}[os.Args[1]]()
}
