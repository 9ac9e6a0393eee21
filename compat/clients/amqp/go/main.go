// The program for amqp091-go; see apps.py.
package main

import (
	"fmt"
	"log"
	"os"
	"strconv"

	amqp "github.com/rabbitmq/amqp091-go"
)

const replyTo = "amq.rabbitmq.reply-to"

func check(err error) {
	if err != nil {
		log.Output(2, err.Error())
		os.Exit(1)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func expect[T comparable](what string, found, wanted T) {
	if found != wanted {
		log.Fatalf("%s: expected %v, found %v", what, wanted, found)
	}
}

func main() {
	log.SetFlags(0)
	one, two, name := must(amqp.Dial(os.Args[1])), must(amqp.Dial(os.Args[2])), os.Args[3]
	writer, reader := must(one.Channel()), must(two.Channel())
	check(writer.ExchangeDeclare(name, amqp.ExchangeTopic, true, false, false, false, nil))
	must(reader.QueueDeclare(name, true, false, false, false, amqp.Table{amqp.QueueTypeArg: amqp.QueueTypeQuorum}))
	check(reader.QueueBind(name, "a.*", name, false, nil))
	check(writer.Confirm(false))
	var confirms []*amqp.DeferredConfirmation
	for index := range 100 {
		message := amqp.Publishing{Body: []byte(strconv.Itoa(index)), DeliveryMode: amqp.Persistent, Headers: amqp.Table{"n": int16(index)}}
		confirms = append(confirms, must(writer.PublishWithDeferredConfirm(name, "a.b", true, false, message)))
	}
	for _, confirm := range confirms {
		expect("the confirm", confirm.Wait(), true)
	}
	check(reader.Qos(10, 0, false))
	deliveries := must(reader.Consume(name, "", false, false, false, false, nil))
	for index := range 100 {
		delivery := <-deliveries
		expect("the body", string(delivery.Body), strconv.Itoa(index))
		expect("the header", delivery.Headers["n"], any(int16(index)))
		check(delivery.Ack(false))
	}
	check(reader.Close())
	_, isLeft, err := writer.Get(name, true)
	check(err)
	expect("whether a message is left", isLeft, false)

	server := must(two.Channel())
	queue := must(server.QueueDeclare("", false, true, true, false, nil)).Name
	requests := must(server.Consume(queue, "", true, true, false, false, nil))
	replies := must(writer.Consume(replyTo, "", true, false, false, false, nil))
	check(writer.Publish("", queue, false, false, amqp.Publishing{Body: []byte("hello"), ReplyTo: replyTo}))
	request := <-requests
	check(server.Publish("", request.ReplyTo, false, false, amqp.Publishing{Body: append(request.Body, '!')}))
	expect("the reply", string((<-replies).Body), "hello!")
	check(one.Close())
	check(two.Close())
	fmt.Println("ok")
}
