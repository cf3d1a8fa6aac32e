package jsonerr

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"
)

// TestPlain checks that no message contains a Go type, and that each names the field that is
// wrong.
func TestPlain(t *testing.T) {
	type inner struct {
		Port int8 `json:"port"`
	}
	type message struct {
		ID     string  `json:"id"`
		Rev    *uint64 `json:"rev"`
		Data   []byte  `json:"data"`
		Vote   bool    `json:"vote"`
		Share  float64 `json:"share"`
		Inner  inner   `json:"inner"`
		Inners []inner `json:"inners"`
	}
	for text, want := range map[string]string{
		`{"id":1}`:               "id is a number, but should be a string",
		`{"id":true}`:            "id is true or false, but should be a string",
		`{"rev":"7"}`:            "rev is a string, but should be a non-negative integer",
		`{"rev":-1}`:             "rev is the number -1, but should be a non-negative integer",
		`{"data":[]}`:            "",
		`{"data":{}}`:            "data is an object, but should be a base64 string",
		`{"vote":"yes"}`:         "vote is a string, but should be true or false",
		`{"share":"1"}`:          "share is a string, but should be a number",
		`{"inner":[]}`:           "inner is an array, but should be an object",
		`{"inner":{"port":300}}`: "inner.port is the number 300, but should be an integer",
		`{"inners":{}}`:          "inners is an object, but should be an array",
		`[]`:                     "it is an array, but should be an object",
		`{"name":1}`:             `unknown field "name"`,
		``:                       "it is empty",
		`{"id":`:                 "unexpected end of input",
		`hello`:                  "invalid character 'h' looking for beginning of value",
	} {
		d := json.NewDecoder(strings.NewReader(text))
		d.DisallowUnknownFields()
		err := d.Decode(new(message))
		got := Plain(err)
		switch {
		case want == "":
			if got != nil {
				t.Errorf("%s: %v", text, got)
			}
		case got == nil || got.Error() != want || !errors.Is(got, err):
			t.Errorf("%s: %v, want %s", text, got, want)
		}
	}
	if err := errors.New("json is not at fault"); Plain(err) != err {
		t.Error("another error was changed")
	}
}
