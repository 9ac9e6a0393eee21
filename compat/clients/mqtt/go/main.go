// The application of apps.py with Paho for Go.
package main

import (
	"bufio"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"
)

func show(_ mqtt.Client, message mqtt.Message) {
	retained := 0
	if message.Retained() {
		retained = 1
	}
	fmt.Printf("got %s %s %d %d\n", message.Topic(), message.Payload(), message.Qos(), retained)
}

func await(token mqtt.Token) {
	if token.Wait(); token.Error() != nil {
		log.Fatal(token.Error())
	}
}

func main() {
	options := mqtt.NewClientOptions().AddBroker(os.Args[1]).SetClientID(os.Args[3]).SetCleanSession(false)
	options.SetMaxReconnectInterval(time.Second).SetDefaultPublishHandler(show)
	options.SetOnConnectHandler(func(mqtt.Client) { fmt.Println("ready") })
	client := mqtt.NewClient(options)
	await(client.Connect())
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); fmt.Println("done") {
		words := strings.Fields(lines.Text())
		if qos := words[2][0] - '0'; words[0] == "sub" {
			await(client.Subscribe(words[1], qos, nil))
		} else {
			await(client.Publish(words[1], qos, words[3] == "1", words[4]))
		}
	}
}
