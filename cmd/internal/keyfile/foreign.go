package keyfile

import (
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/document"
	"github.com/watchcast/watchcast/internal/kv/typed"
)

// isConsulExport recognizes the output of "consul kv export".
func isConsulExport(root document.Node) bool {
	return root.Kind == document.List && !slices.ContainsFunc(root.Children, func(item document.Node) bool {
		return item.Member("flags").Kind != document.Number
	})
}

// isEtcdExport recognizes the output of "etcdctl get -w json". An ordinary file may have
// header.cluster_id as well, but not with only etcd's other names.
func isEtcdExport(root document.Node) bool {
	header, kvs := root.Member("header"), root.Member("kvs")
	return header.Member("cluster_id").Kind != document.Null &&
		(kvs.Kind == document.List || kvs.Kind == document.Null && header.Member("revision").Kind == document.Number) &&
		hasOnly(root, "header", "kvs", "more", "count") && hasOnly(header, "cluster_id", "member_id", "revision", "raft_term")
}

func hasOnly(n document.Node, names ...string) bool {
	return !slices.ContainsFunc(n.Children, func(m document.Node) bool { return !slices.Contains(names, m.Name) })
}

// addForeignExport adds the entries of an export of Consul or etcd.
//
// Slashes in keys become dots, except a leading one. Consul's folders, which are empty keys that
// end with a slash, are omitted. So are leased keys, because etcd exports only the ID of a lease.
func (d *decoder) addForeignExport(root document.Node) error {
	items, etcd := root.Children, root.Kind == document.Map
	if etcd {
		items = root.Member("kvs").Children
		if count, _ := strconv.Atoi(root.Member("count").Text); count > len(items) || root.Member("more").Text == "true" {
			return errors.New("the etcd export is incomplete; run etcdctl get again without --limit or --count-only")
		}
		if len(items) > 0 && !slices.ContainsFunc(items, func(item document.Node) bool { return item.Member("value").Text != "" }) {
			first, _ := base64.StdEncoding.DecodeString(items[0].Member("key").Text)
			return fmt.Errorf("the etcd export has no value for %.100q or any other key; run etcdctl get again without --keys-only, or store an empty value with watchcast put KEY ''", first)
		}
	}
	hasFolders := slices.ContainsFunc(items, func(item document.Node) bool {
		path := []byte(item.Member("key").Text)
		if etcd {
			path, _ = base64.StdEncoding.AppendDecode(nil, path)
		}
		return slices.Contains(path, '/')
	})
	for _, item := range items {
		key, value := item.Member("key"), item.Member("value")
		name := key.Text
		if etcd {
			raw, err := base64.StdEncoding.DecodeString(name)
			if err != nil {
				return document.Errorf(key.Line, "the key %.40q is not base64, as etcdctl writes it", name)
			}
			name = string(raw)
		}
		data, err := base64.StdEncoding.DecodeString(value.Text)
		if err != nil {
			return document.Errorf(value.Line, "the value of %.40q is not base64, as consul and etcdctl write it", name)
		}
		if strings.HasSuffix(name, "/") && len(data) == 0 {
			continue
		}
		if lease := item.Member("lease").Text; lease != "" && lease != "0" {
			d.Leased = append(d.Leased, strings.Join(pathNames(name), "."))
			continue
		}
		e, names := Entry{Value: data}, pathNames(name)
		switch {
		case !hasFolders: // dots already separate the levels
			e.Key = strings.Join(names, ".")
		case d.escapeFolders(names) && d.typed: // a typed reader decodes %2E only in a key without a spelling
			e.Key = typed.Key(pathNames(name))
		default:
			e.Key = strings.Join(names, ".")
			if e.Spelling, err = SpellingOf(names); err != nil {
				return document.Errorf(key.Line, "%w", err)
			}
		}
		if err := d.add(key.Line, e); err != nil {
			return err
		}
	}
	slices.Sort(d.Escaped)
	d.Escaped = slices.Compact(d.Escaped)
	return nil
}

// escapeFolders replaces the dots in the folders of a path, and in a name at the top level. Patterns
// treat every dot as a level, so shop.billing/ would otherwise be readable by the users of shop/.
// It reports whether there were any.
func (d *decoder) escapeFolders(names []string) (escaped bool) {
	for i, name := range names[:max(len(names)-1, 1)] {
		if strings.Contains(name, ".") {
			names[i], escaped = typed.Token(name), true
			d.Escaped = append(d.Escaped, strings.Join(names[:i+1], "."))
		}
	}
	return escaped
}

func pathNames(path string) []string { return strings.Split(strings.TrimPrefix(path, "/"), "/") }
