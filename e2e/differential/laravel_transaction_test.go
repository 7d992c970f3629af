//go:build e2e

package differential

import (
	"cmp"
	"os"
	"slices"
	"testing"
)

// Random transactions dispatch each job to qserver and to Laravel's database driver. LARAVEL_SEEDS=FIRST-LAST selects others.
func TestLaravelTransactions(t *testing.T) {
	t.Parallel()
	r := newRun(t, qserver, "-max-item-size", "4096")
	r.env = append(r.env, "SEEDS="+cmp.Or(os.Getenv("LARAVEL_SEEDS"), "1-100"))
	laravelRun(r, `require base_path('transactions.php');`)
	if got := r.events(); !slices.Equal(got, []string{"no difference"}) {
		t.Errorf("got the events %q", got)
	}
}

// After an error that the application has caught, PostgreSQL answers COMMIT with a rollback, and PDO reports success.
func TestLaravelAbortedTransaction(t *testing.T) {
	t.Parallel()
	o := newOutage(t, qserver, postgresStore)
	o.sql("CREATE TABLE orders (id int UNIQUE)")
	laravelRun(o.run, `
		$order = fn (int $id) => DB::table('orders')->insert(['id' => $id]);
		foreach ([fn () => $order(1), fn () => DB::transaction(fn () => $order(1))] as $duplicate) {
			DB::transaction(function () use ($order, $duplicate) {
				$order(1);
				dispatch(new Job('charge'));
				rescue($duplicate, report: false);
			});
			note(DB::table('orders')->count() . ' orders, ' . Queue::size() . ' jobs');
		}`)
	if got, want := o.events(), []string{"0 orders, 0 jobs", "1 orders, 1 jobs"}; !slices.Equal(got, want) {
		t.Errorf("got the events %q, want %q", got, want)
	}
}
