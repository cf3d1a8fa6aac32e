// Package keyfile converts between keys and files: JSON, YAML, TOML, .env, .properties, and a
// directory with one file per key.
//
// A [Codec] decodes what it encoded as equal entries, including their TTLs. A value that a format
// cannot carry is an error that names the key. JSON, YAML and TOML are nested: db.host is the
// member host of the map db.
//
// By default every value is a string. Numbers, booleans and dates are stored as they are spelled,
// null as an empty value, and a list or an empty map as its JSON text. With [Codec.Typed], a value
// that is valid JSON means that JSON and anything else is a string, so a file keeps its types.
//
// The output of "consul kv export" and "etcdctl get --prefix -w json" is recognized; slashes in its
// keys become dots.
package keyfile
