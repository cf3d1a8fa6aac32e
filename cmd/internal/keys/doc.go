// Package keys implements the commands that send a request and exit: get, put, delete, list,
// history, revert, import, export and deploy.
package keys
