// confluent-kafka-go, librdkafka from Go, behind the bridge.
//
// client.go has the client and its topics, produce.go producers, consume.go consumers. Version 1.9 uses these three
// files too; the installer changes their import path. admin.go is for version 2, and ../confluent_go_1_9 has its own.
package main

import "walser/compat/bridge"

func main() {
	bridge.Serve(open)
}
