// Package keyfile reads and writes files with keys and values: JSON, YAML, .env, .properties, and a
// directory with a file for each key.
//
// What [Encode] writes, [Decode] reads as equal entries, byte for byte and with their times to live.
// A value that a format cannot carry is an error that names the key. JSON and YAML are nested: db.host is
// host below db.
//
// Decode also reads what people write by hand. Nested objects become keys with dots between the names.
// Numbers, booleans and dates stay as they are written, null is an empty value, and a list or
// an empty object is one value, its JSON text. The output of "consul kv export" and "etcdctl get --prefix -w json" is
// recognized; the slashes in its keys become dots.
package keyfile
