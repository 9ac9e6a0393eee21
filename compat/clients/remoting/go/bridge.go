// The lines between the scenarios and the Go client. bridge.py describes them and the fields of these types.
package main

import (
	"encoding/json"
	"os"
	"sync"
	"sync/atomic"
)

type settings struct {
	Name, Kind, Servers, Group, User, Secret, Topic, Tags, Sql, Start string
	Broadcast                                                         bool
	StartMs                                                           int64 `json:"start_ms"`
	Retries                                                           int32
	RetryLevel                                                        int `json:"retry_level"`
}

type draft struct {
	Topic, Tag string
	Body       []byte
	Keys       []string
	Properties map[string]string
	Level      int
	DueMs      int64 `json:"due_ms"`
}

type order struct {
	Call, Answer           int64
	Text, Verb, Name, Mode string
	Settings               settings
	Queue                  int
	Messages               []draft
}

type fields = map[string]any

var (
	output    = json.NewEncoder(os.Stdout)
	printing  sync.Mutex
	questions sync.Map
	numbers   atomic.Int64
)

func say(line fields) {
	printing.Lock()
	defer printing.Unlock()
	if err := output.Encode(line); err != nil {
		panic(err)
	}
}

// ask asks the scenario what a listener should do.
func ask(client settings, step string, message fields) string {
	number, answer := numbers.Add(1), make(chan string, 1)
	questions.Store(number, answer)
	say(fields{"question": number, "name": client.Name, "step": step, "message": message})
	return <-answer
}

func main() {
	os.Stdout = os.Stderr
	for input := json.NewDecoder(os.Stdin); ; {
		var next order
		if input.Decode(&next) != nil {
			return
		}
		if answer, found := questions.LoadAndDelete(next.Answer); found {
			answer.(chan string) <- next.Text
			continue
		}
		go func() {
			if result, err := run(next); err != nil {
				say(fields{"call": next.Call, "error": err.Error()})
			} else {
				say(fields{"call": next.Call, "result": result})
			}
		}()
	}
}
