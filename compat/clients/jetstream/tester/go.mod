// Stands in for the modules from which the tests of nats.go get their servers.
module github.com/synadia-io/orbit.go

go 1.27.0

require github.com/nats-io/nats.go v1.56.0
