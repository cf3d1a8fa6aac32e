//go:build cli

package e2e

import "testing"

// TestCopyRecipes runs "Promote from staging" and "Move a prefix" in docs/guide/recipes.md.
func TestCopyRecipes(t *testing.T) {
	const block = ".*?```sh\n(.*?)```"
	recipes := mustMatch(t, "the recipes", readPage(t, "docs/guide/recipes.md"), "(?s)## Promote from staging\n"+block+".*?## Move a prefix\n"+block+block)
	promote, copyKeys, deleteKeys := recipes[1], recipes[2], recipes[3]
	staging, production := startNode(t, t.TempDir()), startNode(t, t.TempDir())
	furnish(t, "")
	t.Setenv("staging", staging.url)
	t.Setenv("production", production.url)
	t.Setenv("NATS_URL", staging.url)
	t.Setenv("WATCHCAST_HTTP", staging.HTTPAddr())
	run := func(script, want string) {
		t.Helper()
		mustMatch(t, script, succeed(t, "sh", "-ec", script), want)
	}

	run("watchcast put shop.db.host db1; watchcast put shop.db.host old -s $production\n"+promote, `(?s)shop\.db\.host +old → db1.*--if-rev`)

	consumer := start(t, "watchcast", "watch", "shop.>")
	consumer.waitFor("changes follow")
	run(copyKeys+deleteKeys+"watchcast list", `(?s)shop\.db\.host +db1.*store\.db\.host +db1`)
	consumer.stop()
	eventually(t, "the node has noticed that the consumer left", func() bool { return start(t, "watchcast", "clients", "shop").exit() == 3 })
	succeed(t, "sh", "-ec", deleteKeys)
	run("watchcast list --keys", `\Astore\.db\.host\n\z`)
}
