package nats

import (
	"errors"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

// Redact removes the credentials from a comma-separated list of server URLs, so that the list
// can be shown. It works on the text, because an invalid URL may also contain credentials.
//
// A comma ends a URL, even if it is part of a password, where it should be written as %2C. So
// Redact also removes pieces that do not look like a server, if the next credentials come
// without a scheme.
func Redact(urls string) string {
	var shown []string
	doubtful, scheme := 0, "" // number of such pieces at the end of shown, and the scheme of the first one
	for u := range strings.SplitSeq(urls, ",") {
		own, server, complete := strings.Cut(strings.TrimSpace(u), "://")
		if !complete {
			own, server = "nats", own // nats.go's default
		}
		host := server[strings.LastIndexByte(server, '@')+1:]
		switch {
		case complete:
			doubtful = 0
		case doubtful > 0 && host != server:
			own = scheme
			shown, doubtful = shown[:len(shown)-doubtful], 0
		}
		if doubtful > 0 || host == server && !withPort.MatchString(host) {
			if doubtful == 0 {
				scheme = own
			}
			doubtful++
		}
		shown = append(shown, own+"://"+host)
	}
	return strings.Join(shown, ",")
}

var withPort = regexp.MustCompile(`:[0-9]+$`)

// RedactError removes from a connection error what may be credentials. If a URL is invalid, the
// errors of package net/url quote all of it.
func RedactError(urls string, err error) error {
	quoted, ok := errors.AsType[*url.Error](err)
	if !ok {
		return err
	}
	if quoted.Op != "parse" {
		return quoted.Err
	}
	server := Redact(quoted.URL)
	_, host, _ := strings.Cut(server, "://")
	shown := func(u string) bool { // compare without the scheme, because nats.go may have added one
		_, same, _ := strings.Cut(u, "://")
		return same == host
	}
	_, err = url.Parse(server)
	if slices.ContainsFunc(strings.Split(Redact(urls), ","), shown) {
		if same, ok := errors.AsType[*url.Error](err); ok {
			return same.Err
		}
	}
	return errors.New("user and password are not URL-encoded; write %40 for @, %2F for /, %2C for a comma, %25 for %, and so on")
}
