package keyfile

import (
	"encoding/base64"
	"strings"
)

// located is an entry with its line.
type located struct {
	Entry
	line int
}

// foreign returns the entries of a file that "consul kv export" or "etcdctl get --prefix -w json" has
// written. It returns false for any other file.
//
// Slashes in keys become dots, and one at the start is left out. Consul marks folders by empty keys that
// end with a slash; these are no entries. Times to live are unknown: etcd shows only the number of a lease.
func foreign(root node) (entries []located, ok bool, err error) {
	items := root.items
	if root.kind == object {
		if root.member("header").member("cluster_id").kind == null {
			return nil, false, nil
		}
		items = root.member("kvs").items
	}
	for _, item := range items {
		key, value := item.member("key"), item.member("value")
		name := key.text
		if root.kind == object {
			raw, err := base64.StdEncoding.DecodeString(name)
			if err != nil {
				return nil, false, at(key.line, "the key %.40q is not base64, as etcdctl writes it", name)
			}
			name = string(raw)
		} else if item.member("flags").kind != literal {
			return nil, false, nil
		}
		data, err := base64.StdEncoding.DecodeString(value.text)
		if err != nil {
			return nil, false, at(value.line, "the value of %.40q is not base64, as consul and etcdctl write it", name)
		}
		if strings.HasSuffix(name, "/") && len(data) == 0 {
			continue
		}
		name = strings.ReplaceAll(strings.TrimPrefix(name, "/"), "/", ".")
		entries = append(entries, located{Entry{Key: name, Value: data}, key.line})
	}
	return entries, root.kind == object || root.kind == list && len(root.items) == len(items), nil
}

// member returns the value of a name in an object, or a null.
func (n node) member(name string) node {
	for _, m := range n.members {
		if m.name == name {
			return m.value
		}
	}
	return node{}
}
