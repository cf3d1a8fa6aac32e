// Package keys implements the commands for keys and their values: get, put, delete and list.
package keys
