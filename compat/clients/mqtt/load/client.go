package main

import (
	"bufio"
	"encoding/binary"
	"io"
	"log"
	"net"
)

const (
	connack, publish, puback, suback = 2, 3, 4, 9
)

// client is one connection of MQTT 3.1.1. One goroutine reads from it.
type client struct {
	socket net.Conn
	in     *bufio.Reader
	out    []byte
	body   []byte
	lastID uint16
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func counted(out []byte, text string) []byte {
	return append(binary.BigEndian.AppendUint16(out, uint16(len(text))), text...)
}

// dial connects. With isLasting, the session outlives the connection.
func dial(id string, isLasting bool) *client {
	socket, err := net.Dial("tcp", *address)
	must(err)
	it := &client{socket: socket, in: bufio.NewReaderSize(socket, 16<<10)}
	flags := byte(2)
	if isLasting {
		flags = 0
	}
	it.put(0x10, counted(append(counted(nil, "MQTT"), 4, flags, 0, 0), id))
	if first, body := it.read(); first>>4 != connack || body[1] != 0 {
		log.Fatalf("%s is refused: %x", id, body)
	}
	return it
}

func (it *client) put(first byte, body []byte) {
	it.out = append(binary.AppendUvarint(append(it.out, first), uint64(len(body))), body...)
}

func (it *client) flush() {
	if len(it.out) > 0 {
		_, err := it.socket.Write(it.out)
		must(err)
		it.out = it.out[:0]
	}
}

// read returns the next packet. It sends what is pending before it waits.
func (it *client) read() (byte, []byte) {
	if it.in.Buffered() == 0 {
		it.flush()
	}
	first, err := it.in.ReadByte()
	must(err)
	length, err := binary.ReadUvarint(it.in)
	must(err)
	it.body = append(it.body[:0], make([]byte, length)...)
	_, err = io.ReadFull(it.in, it.body)
	must(err)
	return first, it.body
}

func (it *client) subscribe(filter string, qos int) {
	it.put(0x82, append(counted([]byte{0, 1}, filter), byte(qos)))
	if first, body := it.read(); first>>4 != suback || int(body[2]) != qos {
		log.Fatalf("%s is refused: %x", filter, body)
	}
}

func (it *client) publish(name string, payload []byte, qos int, retain byte) {
	it.body = counted(it.body[:0], name)
	if qos > 0 {
		it.lastID = it.lastID%65535 + 1
		it.body = binary.BigEndian.AppendUint16(it.body, it.lastID)
	}
	it.body = append(it.body, payload...)
	it.put(0x30|byte(qos)<<1|retain, it.body)
}

func (it *client) awaitAck() {
	if first, _ := it.read(); first>>4 != puback {
		log.Fatalf("a publisher has got a packet %x", first)
	}
}

// receive acknowledges the next message, and returns its payload.
func (it *client) receive() []byte {
	first, body := it.read()
	if first>>4 != publish {
		log.Fatalf("a subscriber has got a packet %x", first)
	}
	rest := body[2+binary.BigEndian.Uint16(body):]
	if first&6 == 0 {
		return rest
	}
	it.put(0x40, rest[:2])
	return rest[2:]
}

func (it *client) close() {
	it.put(0xE0, nil)
	it.flush()
	// The server closes first, so that the ports of this side are free at once.
	_, _ = io.Copy(io.Discard, it.in)
	must(it.socket.Close())
}
