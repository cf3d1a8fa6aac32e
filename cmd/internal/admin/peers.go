package admin

import (
	"fmt"
	"strings"

	"github.com/alecthomas/kong"
)

// Peers maps node IDs to addresses, as in --peers n1=10.0.0.1,n2=10.0.0.2.
type Peers map[string]string

// Decode parses a value of the flag, ignoring spaces around IDs and addresses. kong calls it for
// each occurrence of the flag.
func (p *Peers) Decode(ctx *kong.DecodeContext) error {
	value, err := ctx.Scan.PopValue("ID=ADDRESS")
	if err != nil {
		return err
	}
	if *p == nil {
		*p = Peers{}
	}
	for item := range strings.SplitSeq(value.String(), ",") {
		if item = strings.TrimSpace(item); item == "" {
			continue // a trailing comma
		}
		id, address, ok := strings.Cut(item, "=")
		id, address = strings.TrimSpace(id), strings.TrimSpace(address)
		if !ok {
			return fmt.Errorf("%q has no ID; write it as ID=ADDRESS, such as n1=10.0.0.1", item)
		}
		if other, twice := (*p)[id]; twice && other != address {
			return fmt.Errorf("the ID %q appears twice, with %s and %s; give each node its own ID", id, other, address)
		}
		(*p)[id] = address
	}
	return nil
}
