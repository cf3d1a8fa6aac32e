package nats

import "github.com/watchcast/watchcast/internal/reload"

// CheckCreds returns an error if the file does not contain the credentials of a user in the form that
// [nats.UserCredentials] needs. That option itself reads the file only when it connects, and its errors do
// not mention the file.
func CheckCreds(path string) error { return reload.CheckCreds(path) }
