package qserver

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"time"
)

const (
	maxOutboxName = 1000    // bytes of a queue's name or a dedup value that are read
	outboxBytes   = 4 << 20 // the aim for a page, for a round trip to the server, and for a slice of a large body
)

// dialect is what differs between the databases. $T is the timeout in seconds, and %[1]s a column.
type dialect struct {
	begin, commit string // surround each statement
	rollback      string // succeeds on any connection that works
	hint          string
	delete        string
	update        string
	age           string // of a row, in seconds
	size, bytes   string // formats
}

// The default isolation may show uncommitted rows, or make the application's serializable transactions fail. No setting
// outlasts its statement, because the application or PgBouncer may share the connection.
var (
	// An outbox's statistics are always out of date, so the planner must be held to the indexes.
	postgres = &dialect{
		begin: "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL statement_timeout = '$Ts'; " +
			"SET LOCAL idle_in_transaction_session_timeout = '$Ts'; SET LOCAL enable_sort = off; " +
			"SET LOCAL enable_seqscan = off; SET LOCAL jit = off; SET LOCAL plan_cache_mode = force_custom_plan; " +
			"SET LOCAL bytea_output = hex", // pgx reads no other
		commit: "COMMIT", rollback: "ROLLBACK",
		delete: "DELETE FROM qserver_outbox", update: "UPDATE qserver_outbox",
		age:  "extract(epoch FROM now() - created_at)::float8",
		size: "octet_length(%[1]s::text)", bytes: "convert_to(%[1]s::text, 'UTF8')",
	}

	// Each statement commits by itself, so that a frozen relay holds no lock. A scan, which MySQL prefers in a small
	// table, would wait for the rows of open transactions.
	mysql = &dialect{
		begin:  "SET TRANSACTION ISOLATION LEVEL READ COMMITTED",
		commit: "COMMIT", rollback: "ROLLBACK",
		hint:   "/*+ SET_VAR(lock_wait_timeout = $T) */ ",
		delete: "DELETE qserver_outbox FROM qserver_outbox FORCE INDEX (PRIMARY)",
		update: "UPDATE qserver_outbox FORCE INDEX (PRIMARY)",
		age:    "timestampdiff(SECOND, created_at, now())",
		size:   "octet_length(%[1]s)",
		bytes:  "IF(charset(%[1]s) = 'binary', CAST(%[1]s AS binary), CAST(CONVERT(%[1]s USING utf8mb4) AS binary))",
	}

	sqlite = &dialect{
		rollback: "SELECT 1",
		delete:   "DELETE FROM qserver_outbox", update: "UPDATE qserver_outbox",
		age:  "(julianday('now') - julianday(created_at)) * 86400",
		size: "octet_length(%[1]s)", bytes: "CAST(%[1]s AS blob)",
	}
)

// database/sql has no portable error codes.
var (
	loginRefused = regexp.MustCompile(`authentication failed|Access denied|unable to open database file|not a database|x509: |` +
		`SQLSTATE (3D000|28000)|Unknown database|no such database|unsupported startup parameter`)
	lockedOrLate = regexp.MustCompile(`(?i)\blocked|timeout|deadlock`)
	readOnly     = regexp.MustCompile(`read-only|READ ONLY`)
)

// unusableError is the error of a database that answers, but refuses the login or a statement.
type unusableError struct{ error }

func (e unusableError) Unwrap() error { return e.error }

// outboxTable runs the statements on the table qserver_outbox. It holds no connection between them.
type outboxTable struct {
	db         *sql.DB
	timeout    time.Duration
	searchPath string

	dialect     dialect
	kind        *dialect    // nil until the database has answered
	bodyType    string      // in PostgreSQL
	binaryDedup bool        // likewise
	path        string      // in SQLite
	file        os.FileInfo // likewise
	attached    bool        // likewise: the table may be in another file
	writable    bool        // check has passed, and finish has not failed since
}

// do runs one statement's use of a connection, within the dialect's settings.
func (t *outboxTable) do(ctx context.Context, use func(context.Context, *sql.Conn) error) error {
	ctx, cancel := context.WithTimeout(ctx, t.timeout+time.Second) // the database's own limit comes first
	defer cancel()

	conn, err := t.db.Conn(ctx)
	if err == nil {
		defer conn.Close()
		exec := func(statement string) (err error) {
			if statement != "" {
				_, err = conn.ExecContext(ctx, statement)
			}
			return err
		}

		if err = exec(t.dialect.begin); err == nil {
			if err = use(ctx, conn); err == nil {
				err = exec(t.dialect.commit)
			}
		}
		if err == nil {
			return nil
		}

		answers := t.kind != nil && exec(t.dialect.rollback) == nil
		if !answers && t.dialect.begin != "" {
			discard(conn) // it may be within a transaction
		}
		if answers && !lockedOrLate.MatchString(err.Error()) {
			err = unusableError{err}
		}
	}

	if loginRefused.MatchString(err.Error()) {
		err = unusableError{err}
	}
	return fmt.Errorf("database: %w", err)
}

// discard closes conn, instead of returning it to its pool.
func discard(conn *sql.Conn) { conn.Raw(func(any) error { return driver.ErrBadConn }) }

// query scans each row of the result into dest, and then calls each, unless that is nil.
func (t *outboxTable) query(ctx context.Context, statement string, args []any, each func(), dest ...any) error {
	return t.do(ctx, func(ctx context.Context, conn *sql.Conn) error {
		rows, err := conn.QueryContext(ctx, t.adapt(statement), args...)
		if err != nil {
			return err
		}
		defer rows.Close()

		for rows.Next() {
			if err := rows.Scan(dest...); err != nil {
				return err
			}
			if each != nil {
				each()
			}
		}
		return rows.Err()
	})
}

// exec returns how many rows the statement has changed.
func (t *outboxTable) exec(ctx context.Context, statement string, args ...any) (count int64, err error) {
	err = t.do(ctx, func(ctx context.Context, conn *sql.Conn) error {
		result, err := conn.ExecContext(ctx, t.adapt(statement), args...)
		if err == nil {
			count, err = result.RowsAffected()
		}
		return err
	})
	return count, err
}

// adapt adds the dialect's hint to a statement, and numbers its placeholders for PostgreSQL.
func (t *outboxTable) adapt(statement string) string {
	statement = strings.Replace(statement, " ", " "+t.dialect.hint, 1)
	for n := 1; t.kind == postgres && strings.Contains(statement, "?"); n++ {
		statement = strings.Replace(statement, "?", "$"+strconv.Itoa(n), 1)
	}
	return statement
}

// identify finds the dialect.
func (t *outboxTable) identify(ctx context.Context) error {
	var version string
	switch err := t.query(ctx, "SELECT version()", nil, nil, &version); {
	case err != nil && strings.Contains(err.Error(), "no such function"):
		t.kind = sqlite
	case err != nil:
		return err
	case version != "" && version[0] >= '0' && version[0] <= '9':
		t.kind = mysql
	default:
		t.kind = postgres
	}

	t.dialect = *t.kind
	for _, format := range []*string{&t.dialect.begin, &t.dialect.hint} {
		*format = strings.ReplaceAll(*format, "$T", fmt.Sprint(roundUp(t.timeout, time.Second)))
	}
	if t.kind == postgres && t.searchPath != "" { // SET LOCAL, but with the value as a string
		quoted := strings.NewReplacer(`\`, `\\`, `'`, `''`).Replace(t.searchPath)
		t.dialect.begin += "; SELECT set_config('search_path', E'" + quoted + "', true)"
	}

	// SQLite before 3.43 must read a value to tell its size.
	if t.kind == sqlite && t.query(ctx, "SELECT octet_length('')", nil, nil, new(int)) != nil {
		t.dialect.size = "length(CAST(%[1]s AS blob))"
	}
	return nil
}

// renew leaves a database that may have been replaced, and checks the present one.
func (t *outboxTable) renew(ctx context.Context) error {
	if t.kind == nil {
		if err := t.identify(ctx); err != nil {
			return err
		}
	} else if t.kind != sqlite {
		t.dropConnections(ctx, 1)
	}

	// A connection to SQLite may hold the application's pragmas or the whole database, so it stays if it can.
	if t.kind == sqlite {
		if err := t.locate(ctx); err != nil {
			return err
		}
		if file, err := os.Stat(t.path); err == nil {
			if t.file != nil && !os.SameFile(t.file, file) {
				t.dropConnections(ctx, t.db.Stats().Idle)
			}
			t.file = file
		}
	}

	err := t.check(ctx)
	if err != nil && t.kind != sqlite && readOnly.MatchString(err.Error()) { // the pool leads to a former primary
		t.dropConnections(ctx, t.db.Stats().Idle)
		err = t.check(ctx)
	}
	return err
}

// locate finds SQLite's file, with symbolic links resolved. Unlike a SELECT, the pragma takes no lock.
func (t *outboxTable) locate(ctx context.Context) error {
	var name, path sql.NullString
	found := func() {
		if name.String == "main" {
			t.path = path.String
		} else if name.String != "temp" {
			t.attached = true
		}
	}
	return t.query(ctx, "PRAGMA database_list", nil, found, new(int), &name, &path)
}

// dropConnections closes up to count idle connections.
func (t *outboxTable) dropConnections(ctx context.Context, count int) {
	ctx, cancel := context.WithTimeout(ctx, t.timeout)
	defer cancel()

	for range min(count, t.db.Stats().Idle) {
		if conn, err := t.db.Conn(ctx); err == nil {
			discard(conn)
		}
	}
}

// check tries each kind of statement, so that a relay that could not delete a row sends none.
func (t *outboxTable) check(ctx context.Context) error {
	if t.kind == postgres {
		const statement = "SELECT pg_typeof(body)::text, pg_typeof(dedup) = 'bytea'::regtype, " +
			"row_security_active('qserver_outbox') AND NOT EXISTS (SELECT FROM pg_policy, unnest(polroles) AS grantee " +
			"WHERE polrelid = 'qserver_outbox'::regclass AND polpermissive AND polcmd IN ('r', '*') " +
			"AND CASE WHEN grantee = 0 THEN true ELSE pg_has_role(grantee, 'USAGE') END) " + // 0 is PUBLIC
			"FROM (SELECT) AS one LEFT JOIN qserver_outbox ON false"
		var hidden bool
		if err := t.query(ctx, statement, nil, nil, &t.bodyType, &t.binaryDedup, &hidden); err != nil {
			return err
		}
		if hidden {
			return unusableError{errors.New("database: row-level security hides all rows from the relay; give its user a policy")}
		}
	}

	statements := []string{"SELECT " + t.columns(0) + ", error FROM qserver_outbox"}
	if t.kind != sqlite || !t.writable { // in SQLite, even a write that changes nothing locks the application out
		statements = append(statements, t.dialect.update+" SET error = ''", t.dialect.delete)
	}
	for _, statement := range statements {
		if _, err := t.exec(ctx, statement+" WHERE 1 = 0"); err != nil {
			return err
		}
	}
	t.writable = true
	return nil
}

// size returns the expression for a column's length in bytes, which is 0 for NULL.
func (t *outboxTable) size(column string) string {
	if column == "body" && (t.bodyType == "bytea" || t.bodyType == "text") {
		return "coalesce(octet_length(body), 0)"
	}
	return "coalesce(" + fmt.Sprintf(t.dialect.size, column) + ", 0)"
}

// ifShort returns the expression for a column's value, or NULL if that is too long for a name.
func (t *outboxTable) ifShort(column string) string {
	return fmt.Sprintf("CASE WHEN %s <= %d THEN %s END", t.size(column), maxOutboxName, column)
}

// content returns the expression for a column's value. MySQL would convert text to the session's character set, and
// write ? for each character that this lacks.
func (t *outboxTable) content(column string) string {
	if t.kind == mysql {
		return fmt.Sprintf(t.dialect.bytes, column)
	}
	return column
}

// columns returns what page selects. It leaves out the body and options of a row that has more than limit bytes.
func (t *outboxTable) columns(limit int) string {
	fits := fmt.Sprintf("CASE WHEN %s + %s <= %d THEN ", t.size("body"), t.size("options"), limit)
	return strings.Join([]string{
		"id", t.ifShort("dedup"), t.ifShort("queue"), t.dialect.age, t.size("body"), t.size("options"),
		"body IS NULL", fits + t.content("body") + " END", fits + t.content("options") + " END",
	}, ", ")
}

// waiting selects from the first waiting rows of the queues that follow after, or of all if that is nil. It follows
// the index (error, queue, id). No cursor holds an ID, because transactions commit out of the order of their IDs.
func (t *outboxTable) waiting(ctx context.Context, columns string, after any, limit int, each func(), dest ...any) error {
	statement, args := "SELECT "+columns+" FROM qserver_outbox WHERE error = ''", []any(nil)
	if name, ok := after.([]byte); ok && t.kind == mysql {
		after = string(name) // bytes would not be compared in the column's collation
	}
	if after != nil {
		statement, args = statement+" AND queue > ?", []any{after}
	}
	return t.query(ctx, statement+" ORDER BY queue, id LIMIT "+strconv.Itoa(limit), args, each, dest...)
}

// peek returns only the queue and age of the row with which page would start, or nil.
func (t *outboxTable) peek(ctx context.Context, after any) (head *outboxRow, err error) {
	var queue any
	var age sql.NullFloat64
	found := func() { head = &outboxRow{rawQueue: queue, queue: columnText(queue), created: timeOfAge(age)} }
	err = t.waiting(ctx, t.ifShort("queue")+", "+t.dialect.age, after, 1, found, &queue, &age)
	return head, err
}

// page returns up to limit rows. Those that exceed their share of twice outboxBytes come without their contents.
func (t *outboxTable) page(ctx context.Context, after any, limit int) (rows []*outboxRow, err error) {
	share := min(2*outboxBytes/limit, outboxBytes)
	var next outboxRow
	var age sql.NullFloat64
	found := func() {
		row := next
		row.queue, row.created, row.loaded = columnText(row.rawQueue), timeOfAge(age), row.size() <= share
		rows = append(rows, &row)
	}
	err = t.waiting(ctx, t.columns(share), after, limit, found, &next.id, &next.dedup, &next.rawQueue, &age,
		&next.bodySize, &next.optionsSize, &next.noBody, &next.body, &next.options)
	return rows, err
}

// oldestAside returns when the table's first row was written if that is set aside, and otherwise zero. An error
// of NULL also keeps a row from the relay.
func (t *outboxTable) oldestAside(ctx context.Context) (created time.Time, err error) {
	var age sql.NullFloat64
	var errorLength sql.NullInt64
	statement := "SELECT " + t.dialect.age + ", coalesce(length(error), 1) FROM qserver_outbox ORDER BY id LIMIT 1"
	if err = t.query(ctx, statement, nil, nil, &age, &errorLength); errorLength.Int64 > 0 {
		created = timeOfAge(age)
	}
	return created, err
}

func timeOfAge(seconds sql.NullFloat64) time.Time {
	return time.Now().Add(-time.Duration(min(max(seconds.Float64, 0), 1e9) * float64(time.Second)))
}

// load reads the contents that page has left out, and reports whether the row is still as page saw it. It reads the
// body in slices, because drivers keep several copies of a value.
func (t *outboxTable) load(ctx context.Context, row *outboxRow) (bool, error) {
	body := fmt.Sprintf(t.dialect.bytes, "body")
	if t.bodyType == "bytea" {
		body = "body"
	}
	where, args := t.where([]*outboxRow{row})
	where += fmt.Sprintf(" AND %s = ? AND %s = ?", t.size("body"), t.size("options"))
	statement := fmt.Sprintf("SELECT substr(%s, ?, %d), %s FROM qserver_outbox%s", body, outboxBytes, t.content("options"), where)

	row.body = make([]byte, 0, row.bodySize)
	for {
		var slice sql.RawBytes
		length := -1
		found := func() { row.body, length = append(row.body, slice...), len(slice) }
		values := append(append([]any{len(row.body) + 1}, args...), row.bodySize, row.optionsSize)
		if err := t.query(ctx, statement, values, found, &slice, &row.options); err != nil || length < outboxBytes {
			return length >= 0, err
		}
	}
}

// finish deletes rows or, given a reason, sets them aside. It returns how many no other relay had finished.
func (t *outboxTable) finish(ctx context.Context, rows []*outboxRow, reason string) (int64, error) {
	where, args := t.where(rows)
	statement, values := t.dialect.delete, args
	if reason != "" {
		statement, values = t.dialect.update+" SET error = ?", append([]any{reason}, args...)
	}

	count, err := t.exec(ctx, statement+where, values...)
	if t.writable = err == nil; err != nil || count == int64(len(rows)) {
		return count, err
	}

	var id int64
	var kept error
	found := func() { kept = fmt.Errorf("database: a policy or trigger keeps the relay from changing row %d", id) }
	err = t.query(ctx, "SELECT id FROM qserver_outbox"+where+" LIMIT 1", args, found, &id)
	return count, errors.Join(err, kept)
}

var arrayEscaper = strings.NewReplacer(`\`, `\\`, `"`, `\"`)

// where selects those of rows that still wait. An ID alone could by now belong to another row, as after a restore.
func (t *outboxTable) where(rows []*outboxRow) (clause string, args []any) {
	var ids []string
	orNull := ""
	for _, row := range rows {
		ids, args = append(ids, strconv.FormatInt(row.id, 10)), append(args, row.dedup)
		if row.dedup == nil {
			orNull = " OR " + t.ifShort("dedup") + " IS NULL"
		}
	}

	const format = " WHERE id %s AND (dedup %s%s) AND length(error) = 0" // error = '' could select the other index
	if t.kind != postgres {
		marks := "IN (?" + strings.Repeat(",?", len(rows)-1) + ")"
		return fmt.Sprintf(format, "IN ("+strings.Join(ids, ",")+")", marks, orNull), args
	}

	// Arrays keep the statement's text the same, for drivers that cache each one.
	values := make([]string, 0, len(args))
	for _, value := range args {
		if binary, ok := value.([]byte); ok && t.binaryDedup {
			value = fmt.Sprintf(`\x%x`, binary)
		}
		if value != nil {
			values = append(values, `"`+arrayEscaper.Replace(columnText(value))+`"`)
		}
	}
	args = []any{"{" + strings.Join(ids, ",") + "}", "{" + strings.Join(values, ",") + "}"}
	return fmt.Sprintf(format, "= ANY(?)", "= ANY(?)", orNull), args
}

// columnText gives one result for a value, although drivers return it as different types.
func columnText(value any) string {
	switch value := value.(type) {
	case nil:
		return ""
	case string:
		return value
	case []byte:
		return string(value)
	}
	return fmt.Sprint(value)
}
