// Runs Telegraf's unmodified rabbitmq input once, and prints each metric or error as a line of JSON.
//
// The argument is the URL of the management API. Telegraf's agent and its other plugins are not built.
package main

import (
	"encoding/json"
	"log"
	"os"
	"sync"
	"time"

	"github.com/influxdata/telegraf"
	"github.com/influxdata/telegraf/config"
	"github.com/influxdata/telegraf/plugins/inputs"
	"github.com/influxdata/telegraf/plugins/inputs/rabbitmq"
)

// The input calls only the methods below, from several goroutines.
type printer struct {
	telegraf.Accumulator
	lock sync.Mutex
}

func (p *printer) print(line map[string]any) {
	p.lock.Lock()
	defer p.lock.Unlock()
	must(json.NewEncoder(os.Stdout).Encode(line))
}

func (p *printer) AddFields(name string, fields map[string]any, tags map[string]string, _ ...time.Time) {
	p.print(map[string]any{"name": name, "fields": fields, "tags": tags})
}

func (p *printer) AddError(err error) {
	p.print(map[string]any{"name": "error", "text": err.Error()})
}

type logger struct{ telegraf.Logger }

func (logger) Debugf(format string, arguments ...any) { log.Printf(format, arguments...) }

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	input := inputs.Inputs["rabbitmq"]().(*rabbitmq.RabbitMQ)
	input.URL = os.Args[1]
	input.Log = logger{}
	input.ResponseHeaderTimeout = config.Duration(30 * time.Second)
	input.ClientTimeout = config.Duration(30 * time.Second)
	input.IncludeQueueTypeTag = true
	// RabbitMQ has this route only with its federation plugin.
	input.MetricExclude = []string{"federation"}

	must(input.Init())
	must(input.Gather(&printer{}))
}
