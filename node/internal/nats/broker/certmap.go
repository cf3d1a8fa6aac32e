package broker

import (
	"crypto/tls"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/hex"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/nats-io/nats-server/v2/server"
)

// mapCertificate returns the user that a client's certificate identifies under verify_and_map, or
// nil. It considers only users whose connection types are allowed. nats-server does not export its
// mapping, so TestLoginsAgreeWithNATSServer compares the two.
func (t *userTable) mapCertificate(state *tls.ConnectionState, allowed func(types map[string]struct{}) bool) *server.User {
	if state == nil || len(state.PeerCertificates) == 0 {
		return nil
	}
	cert := state.PeerCertificates[0]
	var subject pkix.RDNSequence
	if _, err := asn1.Unmarshal(cert.RawSubject, &subject); err != nil {
		return nil
	}

	names := slices.Concat(cert.EmailAddresses, cert.DNSNames) // in order of precedence
	for _, uri := range cert.URIs {
		names = append(names, uri.String())
	}
	dn, domain := subjectDN(subject)
	var reordered []string
	for _, u := range t.subjects {
		if slices.Equal(u.dn, dn) {
			names = append(names, u.name)
		} else if slices.Equal(u.sorted, sorted(dn)) {
			reordered = append(reordered, u.name)
		}
	}
	common := cert.Subject.ToRDNSequence().String() // only the attributes that pkix.Name has fields for
	for _, name := range slices.Concat(names, reordered, []string{common + domain, common}) {
		if u := t.byName[name]; name != "" && u != nil && allowed(u.AllowedConnectionTypes) {
			return u
		}
	}
	return nil
}

// A distinguishedName is a list of comparable components. Each is a sorted list of attributes,
// usually just one.
type distinguishedName = []string

func attribute(kind, value string) string { return fmt.Sprintf("%s=%q", strings.ToUpper(kind), value) }

func component(attributes []string) string { return strings.Join(sorted(attributes), "+") }

func sorted(list []string) []string { return slices.Sorted(slices.Values(list)) }

// attributeTypes are the types that a user name can specify, by OID.
var attributeTypes = map[string]string{
	"2.5.4.3": "CN", "2.5.4.5": "SERIALNUMBER", "2.5.4.6": "C", "2.5.4.7": "L", "2.5.4.8": "ST", "2.5.4.9": "STREET",
	"2.5.4.10": "O", "2.5.4.11": "OU", "2.5.4.17": "POSTALCODE", "0.9.2342.19200300.100.1.25": "DC",
}

// subjectDN converts a certificate's subject. An attribute of another type gets an empty one, which
// matches no user. domain lists the domain components, as in ",DC=example,DC=com".
func subjectDN(subject pkix.RDNSequence) (dn distinguishedName, domain string) {
	for _, set := range subject {
		var attributes []string
		for _, a := range set {
			var kind string
			value, ok := a.Value.(string)
			if ok {
				kind = attributeTypes[a.Type.String()]
			}
			if kind == "DC" {
				domain += ",DC=" + value
			}
			attributes = append(attributes, attribute(kind, value))
		}
		dn = append(dn, component(attributes))
	}
	slices.Reverse(dn) // the text form starts with the last component
	return dn, domain
}

// subjectUser is a user whose name is a distinguished name, such as "CN=app, O=Example".
type subjectUser struct {
	name       string
	dn, sorted distinguishedName
}

func subjectUsers(users []*server.User) (all []subjectUser) {
	for _, u := range users {
		if dn := parseDN(u.Username); dn != nil {
			all = append(all, subjectUser{u.Username, dn, sorted(dn)})
		}
	}
	return all
}

var (
	nextAttribute = regexp.MustCompile(`^ *([A-Za-z]+) *= *((?:\\.|[^\\,+=])*?) *([,+]|$)`) // type, value, separator
	escaped       = regexp.MustCompile(`\\([[:xdigit:]]{2}|.)`)
)

// parseDN parses the text form of RFC 4514. It returns nil if text is not a distinguished name.
func parseDN(text string) (dn distinguishedName) {
	var attributes []string
	for text != "" {
		m := nextAttribute.FindStringSubmatch(text)
		if m == nil {
			return nil
		}
		text = text[len(m[0]):]
		attributes = append(attributes, attribute(m[1], escaped.ReplaceAllStringFunc(m[2], unescape)))
		if m[3] != "+" {
			dn, attributes = append(dn, component(attributes)), nil
		}
	}
	if attributes != nil {
		return nil
	}
	return dn
}

// unescape converts a backslash that is followed by a character, or by a byte in hex.
func unescape(sequence string) string {
	if b, err := hex.DecodeString(sequence[1:]); err == nil {
		return string(b)
	}
	return sequence[1:]
}
