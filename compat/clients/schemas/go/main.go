// The registry clients of Go. others.py describes the arguments, the input and the output.
package main

import (
	"encoding/json"
	"fmt"
	"os"
)

// An order is the same in all formats.
type order struct {
	A    int32  `json:"a" avro:"a"`
	Note string `json:"note" avro:"note"`
}

type job struct {
	URL, Topic, Format, Schema, Incompatible string
	Order                                    order
	Values                                   [][]byte
}

type answer struct {
	Value   []byte  `json:"value"`
	Orders  []order `json:"orders"`
	Refusal int     `json:"refusal"`
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func main() {
	clients := map[string]func(job) answer{"franz-go": franz, "confluent-go": confluent}
	client, found := clients[os.Args[1]]
	if !found {
		panic(fmt.Sprintf("no client %q", os.Args[1]))
	}
	var given job
	check(json.NewDecoder(os.Stdin).Decode(&given))
	check(json.NewEncoder(os.Stdout).Encode(client(given)))
}
