// Package keyfile converts between keys and files: JSON, YAML, TOML, .env, .properties, and a
// directory with one file per key.
//
// JSON, YAML and TOML are nested: db.host is the member host of the map db. A decoded entry has
// plain text as its key and value, and a form that lets a [Codec] write the same document again.
// Scalars are stored as they are spelled, null as an empty value, and a list or an empty map as its
// JSON text. Package typed defines how a form is read.
//
// With [Codec.Exact], a codec also decodes what it encoded as the same keys, bytes and TTLs. A value
// that a format cannot carry is an error that names the key.
//
// The output of "consul kv export" and "etcdctl get --prefix -w json" is recognized; slashes in its
// keys become dots.
package keyfile
