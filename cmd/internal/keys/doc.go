// Package keys implements the commands that send a request and exit: get, put, delete, list, import and export.
package keys
