// Command follow prints the keys under app., and then every change to them, once and in
// order. It uses only nats.go; see "Follow keys" in docs/nats.md.
//
//	NATS_URL=nats://127.0.0.1:4222 go run -C examples ./follow
package main

import (
	"bytes"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
)

func main() {
	conn, err := nats.Connect(os.Getenv("NATS_URL"), nats.MaxReconnects(-1), nats.PingInterval(5*time.Second), nats.ReconnectBufSize(-1))
	if err != nil {
		log.Fatal("cannot connect; check NATS_URL") // err can quote a password
	}
	request := &nats.Msg{Subject: "kv.since", Data: []byte("app.>"), Header: nats.Header{"Kv-Follow": {"5s"}}}
	for !conn.IsClosed() {
		reply, err := conn.RequestMsg(request, 10*time.Second)
		if err == nil && reply.Header.Get("Watch-Position") == "" {
			err = errors.New(reply.Header.Get("Nats-Service-Error"))
		}
		if err != nil {
			log.Print("may be out of date: ", err)
			time.Sleep(time.Second)
			continue
		}
		if reply.Header.Get("Watch-Reset") == "true" {
			fmt.Println("reset") // forget your keys; the current values follow
		}
		for data := reply.Data; len(data) > 0; {
			line, rest, _ := bytes.Cut(data, []byte("\n"))
			fields := strings.Split(string(line), " ") // OP REVISION TIME TTL LENGTH KEY
			length, _ := strconv.Atoi(fields[4])
			fmt.Printf("%s %s %s %s\n", fields[0], fields[1], fields[5], rest[:length])
			data = rest[length+1:]
		}
		if reply.Header.Get("Kv-Last") == "true" {
			fmt.Println("consistent") // the store has had this state, but may have moved on
		}
		request.Header.Set("Kv-Position", reply.Header.Get("Watch-Position"))
	}
	log.Fatal("the connection is closed: ", conn.LastError())
}
