// Command follow prints the keys that match a pattern, by default app.>, and then every change to
// them, once and in order. It uses only nats.go; see "Follow keys" in docs/guide/watching.md.
//
//	NATS_URL=nats://127.0.0.1:4222 go run -C examples ./follow 'app.>'
//
// Like the nats CLI, it also reads NATS_USER, NATS_PASSWORD and NATS_CA.
package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
)

func main() {
	flag.Parse()
	follow(connect(), cmp.Or(flag.Arg(0), "app.>"))
}

func connect() *nats.Conn {
	options := []nats.Option{nats.MaxReconnects(-1), nats.PingInterval(5 * time.Second), nats.ReconnectBufSize(-1)}
	if user := os.Getenv("NATS_USER"); user != "" {
		options = append(options, nats.UserInfo(user, os.Getenv("NATS_PASSWORD")), nats.CustomInboxPrefix("_INBOX_"+user))
	}
	if ca := os.Getenv("NATS_CA"); ca != "" {
		options = append(options, nats.RootCAs(ca))
	}
	conn, err := nats.Connect(os.Getenv("NATS_URL"), options...)
	if err != nil {
		log.Fatal("cannot connect; check NATS_URL, NATS_USER, NATS_PASSWORD and NATS_CA") // err can quote a password
	}
	return conn
}

func follow(conn *nats.Conn, pattern string) {
	// Rights are granted by subject, so that ends with the tokens before the first wildcard.
	subject := strings.TrimSuffix(regexp.MustCompile(`^([^.*>\s]+(\.|$))*`).FindString("kv.since."+pattern), ".")
	request := &nats.Msg{Subject: subject, Data: []byte(pattern), Header: nats.Header{"Kv-Follow": {"5s"}}}
	for pause := time.Duration(0); !conn.IsClosed(); time.Sleep(pause) {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		conn.SetDisconnectErrHandler(func(*nats.Conn, error) { cancel() }) // the reply is lost
		reply, err := conn.RequestMsgWithContext(ctx, request)
		cancel()
		if err == nil && reply.Header.Get("Watch-Position") == "" {
			code := reply.Header.Get("Nats-Service-Error-Code")
			if err = fmt.Errorf("%s: %s", code, reply.Header.Get("Nats-Service-Error")); code == "400" || code == "413" {
				log.Fatal(err) // no retry can fix these
			}
		}
		if errors.Is(conn.LastError(), nats.ErrPermissionViolation) && request.Header.Get("Kv-Position") == "" {
			log.Fatal(conn.LastError())
		}
		if err != nil {
			log.Print("may be out of date: ", err)
			pause = min(max(pause*3/2, 50*time.Millisecond), time.Second)
			continue
		}
		apply(reply)
		request.Header.Set("Kv-Position", reply.Header.Get("Watch-Position"))
		pause = 0
	}
	log.Fatal("the connection is closed: ", conn.LastError())
}

func apply(reply *nats.Msg) {
	if reply.Header.Get("Watch-Reset") == "true" {
		fmt.Println("reset") // forget your keys; the current values follow
	}
	for data := reply.Data; len(data) > 0; {
		line, rest, _ := bytes.Cut(data, []byte("\n"))
		fields := strings.Split(string(line), " ") // OP REVISION TIME TTL LENGTH KEY; the key is percent-encoded
		length, _ := strconv.Atoi(fields[4])
		fmt.Printf("%s %s %s %s\n", fields[0], fields[1], fields[5], rest[:length])
		data = rest[length+1:]
	}
	if reply.Header.Get("Kv-Last") == "true" {
		fmt.Println("consistent") // the store has had this state, but may have moved on
	}
}
