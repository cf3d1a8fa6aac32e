package faultnet

import (
	"bufio"
	"bytes"
	"io"
	"strconv"
	"testing"
)

// NewLossyLink returns a link between a NATS server and its clients that loses messages. It calls lose with the
// subject of each message, one at a time, and drops those for which lose returns true.
func NewLossyLink(t testing.TB, to string, lose func(subject string) bool) *Link {
	t.Helper()
	return NewLink(t, to, func(k *Link) { k.lose = lose })
}

// lossy returns a function that reads the next line from a NATS server, together with the payload if it is a
// message. It skips lost events.
func lossy(server io.Reader, lose func(subject string) bool) func() ([]byte, error) {
	from := bufio.NewReader(server)
	return func() ([]byte, error) {
		for {
			message, err := from.ReadBytes('\n')
			if err != nil {
				return nil, err
			}
			fields := bytes.Fields(message)
			if len(fields) <= 3 || string(fields[0]) != "HMSG" && string(fields[0]) != "MSG" {
				return message, nil
			}
			size, err := strconv.Atoi(string(fields[len(fields)-1]))
			if err != nil {
				return nil, err
			}
			body := make([]byte, size+len("\r\n"))
			if _, err := io.ReadFull(from, body); err != nil {
				return nil, err
			}
			if !lose(string(fields[1])) {
				return append(message, body...), nil
			}
		}
	}
}
