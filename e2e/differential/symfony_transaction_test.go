//go:build e2e

package differential

import (
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// A handler runs the manual's transaction twice for one order. The second is rolled back, because its commit fails.
func TestSymfonyTransaction(t *testing.T) {
	t.Parallel()
	blocks := harness.CodeBlocks(t, "../../docs/symfony.md")
	i := slices.IndexFunc(blocks, func(b harness.CodeBlock) bool { return strings.Contains(b.Text, "transactional(") })
	if i < 0 {
		t.Fatal("the manual shows no transaction")
	}
	handler := `use Symfony\Component\Messenger\Stamp\DispatchAfterCurrentBusStamp; $id = 7;` +
		strings.Replace(blocks[i].Text, "new ChargeOrder($id), [", `new Task("charge"), [new Stamp\TransportNamesStamp(["plain"]), `, 1)

	o := newOutage(t, qserver, postgresStore)
	o.sql("CREATE TABLE orders (id int UNIQUE DEFERRABLE INITIALLY DEFERRED)")
	o.env = append(o.env, "HANDLER="+handler)
	symfonyPlay(`foreach (['committed', 'rolled back'] as $name) $this->send(new Task($name, getenv('HANDLER')), 'plain');`,
		"plain --limit=3")(o.run)

	want := []string{"committed", "rolled back", "rolled back given up after attempt 1", "charge", "exit 0", symfonyEmpty}
	if got := o.events(); !slices.Equal(got, want) {
		t.Errorf("got the events %q, want %q", got, want)
	}
}
