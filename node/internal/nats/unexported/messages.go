package unexported

import "github.com/nats-io/nats-server/v2/server"

// InterceptMessages is like [Intercept] for a handler that also needs the subject, and the end of the
// headers. It reports whether that is possible. The rules for an [Interceptor] apply to handle.
func InterceptMessages(s *server.Server, subject string, handle func(from Client, m Message)) bool {
	sub, ok := newCallback(s, subject, func(from Client, subject, reply string, data []byte) {
		if *clientKind.of(from.p) == server.CLIENT {
			handle(from, Message{subject, reply, max(0, *clientHeaderSize.of(from.p)), data[:len(data)-server.LEN_CR_LF]})
		}
	})
	if !ok || !found(accountIndex, clientHeaderSize) || !subImport.set(sub.p, true) {
		return false
	}
	types.insert(IndexOf(s).list(), sub)
	return true
}
