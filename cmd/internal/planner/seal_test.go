package planner

import (
	"crypto/rand"
	"io"
	"slices"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/cmd/internal/show"
	"github.com/watchcast/watchcast/internal/kv/typed"
	"github.com/watchcast/watchcast/nats"
)

func TestVariableShadowsEverySpelling(t *testing.T) {
	c, _ := clitest.ClientOf(t, clitest.StartNode(t).NATSURL())
	var sealed, variables []string
	for _, name := range []string{
		"db.password", "stripe.api_key", "oauth.github.client-secret", "my-shop.api_key", "db.read_replica.password", "smtp_password",
		"my_app.db_main.admin-password", "aws.eu.west.s3.backup.secret_access_key", "stripe.apiKey", "adminToken",
		"aws.secretAccessKey", "OAuth.ClientID", "a-b.c_d.e-f.g_h.key", "smtp/token", "db..key", "größe",
	} {
		sealed = append(sealed, "app."+name)
		variable := keyfile.EnvName(name, 0)
		variables = append(variables, "app."+variable)
	}
	sealed = append(sealed, "app.2fa.seed", "app.github.clientSecret")
	variables = append(variables, "app._2FA_SEED", "app.GITHUB_CLIENT_SECRET")
	slices.Sort(sealed)
	clitest.PutAll(t, c, typed.SealedPrefix, append([]string{"app.db.token", "app.other.db.password"}, sealed...)...)
	clitest.PutAll(t, c, "clear", "app.db.host")
	wanted := entriesOf("v", slices.Concat(variables, []string{"app.DB_HOST"})...)
	d, err := compare(t.Context(), c, wanted, "", SkipTTL, show.NewProgress(io.Discard))
	if err != nil {
		t.Fatal(err)
	}
	got, err := d.shadowedKeys(t.Context(), c)
	if slices.Sort(got); err != nil || !slices.Equal(got, sealed) {
		t.Errorf("the shadowed keys are %q, %v; want %q", got, err, sealed)
	}
}

func TestShadowCheckReadsNoUnrelatedValues(t *testing.T) {
	c, conn := clitest.ClientOf(t, clitest.StartNode(t).NATSURL())
	unrelated := make([]byte, 100<<10)
	_, _ = rand.Read(unrelated) // so that it cannot be compressed
	clitest.PutAll(t, c, string(unrelated), "app.other")
	clitest.PutAll(t, c, typed.SealedPrefix, "app.z.password")
	d := &Plan{Pattern: "app.>"}
	for _, e := range entriesOf("v", "app.Z_PASSWORD") {
		d.Changes = append(d.Changes, Change{Operation: nats.Operation{Key: e.Key, Value: e.Value}})
	}
	before := conn.Stats().InBytes
	got, err := d.shadowedKeys(t.Context(), c)
	if err != nil || !slices.Equal(got, []string{"app.z.password"}) {
		t.Errorf("the shadowed keys are %q, %v; want app.z.password", got, err)
	}
	if received := conn.Stats().InBytes - before; received > uint64(len(unrelated)/2) {
		t.Errorf("the check received %d bytes, so it has read the unrelated value", received)
	}
}
