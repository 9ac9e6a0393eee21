// franz-go (kgo and kadm) behind the bridge.
//
// client.go has the client and its administration, consume.go consumers.
package main

import "walser/compat/bridge"

func main() {
	bridge.Serve(open)
}
