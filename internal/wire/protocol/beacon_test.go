package protocol

import (
	"reflect"
	"testing"

	"github.com/nats-io/nats.go"
)

func TestBeaconDecode(t *testing.T) {
	for _, data := range []string{"", "x", "[]", `{"term":-1}`, `{"published":"1"}`} {
		if b, err := DecodeBeacon(&nats.Msg{Subject: "_watch.beacon", Data: []byte(data)}); err == nil {
			t.Errorf("%q was accepted as %+v", data, b)
		}
	}
	for _, data := range []string{"", "x", "[]", `{"from":-1}`, `{}`, `{"from":0,"to":5}`, `{"from":6,"to":5}`} {
		if r, err := DecodeReset(&nats.Msg{Subject: "_watch.reset", Data: []byte(data)}); err == nil {
			t.Errorf("%q was accepted as %+v", data, r)
		}
	}
	r, err := DecodeReset(&nats.Msg{Data: []byte(`{"cluster":"c","term":3,"from":5,"to":5,"more":1}`)})
	if want := (Reset{"c", 3, Range{5, 5}}); err != nil || r != want {
		t.Errorf("got %+v and %v, want %+v", r, err, want)
	}
}

func TestAckDecode(t *testing.T) {
	for _, data := range []string{"", "x", "[]", "{}", `{"node":""}`, `{"node":1}`, `{"node":"b","seq":-1}`, `{"node":"b","lost":{"from":0,"to":1}}`, `{"node":"b","lost":{"from":2,"to":1}}`, `{"node":"b","routes":[1]}`} {
		if k, err := DecodeAck(&nats.Msg{Subject: "_watch.ack", Data: []byte(data)}); err == nil {
			t.Errorf("%q was accepted as %+v", data, k)
		}
	}
	k, err := DecodeAck(&nats.Msg{Data: []byte(`{"cluster":"c","term":3,"node":"b","seq":4,"received":5,"lost":{"from":6,"to":7},"proven":true,"routes":{"a":8},"more":1}`)})
	want := Ack{Cluster: "c", Term: 3, Node: "b", Seq: 4, Received: 5, Lost: &Range{6, 7}, Proven: true, Routes: map[string]uint64{"a": 8}}
	if err != nil || !reflect.DeepEqual(k, want) {
		t.Errorf("got %+v and %v, want %+v", k, err, want)
	}
}
