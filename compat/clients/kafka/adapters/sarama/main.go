// sarama behind the bridge.
//
// client.go has the client and its administration, produce.go producers, consume.go consumers.
package main

import "walser/compat/bridge"

func main() {
	bridge.Serve(open)
}
