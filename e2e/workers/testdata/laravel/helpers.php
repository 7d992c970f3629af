<?php

// For driver_test.php and the jobs that it enqueues.

use Illuminate\Support\Facades\DB;
use Symfony\Component\Process\Process;

function same(mixed $want, mixed $got): void
{
    $want === $got or throw new Exception('got ' . var_export($got, true) . ', want ' . var_export($want, true));
}

function matches(string $pattern, string $got): void
{
    preg_match("~$pattern~s", $got) or throw new Exception("got \"$got\", want $pattern");
}

function raised(Closure $call): string
{
    try {
        $call();
    } catch (Exception $error) {
        return $error->getMessage();
    }
    return 'nothing was raised';
}

function await(Closure $condition): void
{
    while (!$condition()) {
        usleep(20_000);
    }
}

function note(string $text): void
{
    file_put_contents(getenv('TEST_LOG'), "$text ", FILE_APPEND);
}

function noteWarnings(): void
{
    config(['logging.default' => 'silent']);
    config(['logging.channels.silent' => ['driver' => 'monolog', 'handler' => Monolog\Handler\NullHandler::class]]);
    app('events')->listen(fn (Illuminate\Log\Events\MessageLogged $event) => note($event->message));
}

function notes(): string
{
    return trim((string) @file_get_contents(getenv('TEST_LOG')));
}

/** Runs a command to its end, and returns its output. */
function artisan(string $command, array $env = []): string
{
    $process = new Process([PHP_BINARY, 'artisan', ...explode(' ', $command)], base_path(), $env, timeout: 150);
    try {
        $process->run();
    } catch (Symfony\Component\Process\Exception\ProcessSignaledException) {
        return 'killed';
    }
    return $process->getOutput() . $process->getErrorOutput();
}

function work(string $options = '', array $env = []): string
{
    return artisan(rtrim("queue:work --sleep=0 --stop-when-empty $options"), $env);
}

function api(string $path, string $method = 'GET', array $body = []): array
{
    $http = ['method' => $method, 'header' => 'Content-Type: application/json', 'content' => json_encode($body)];
    $server = parse_url(getenv('QSERVER_URL'));
    parse_str($server['query'] ?? '', $options);
    $start = isset($options['ca']) ? "https://$server[user]:$server[pass]@" : 'http://';
    $context = stream_context_create(['http' => $http, 'ssl' => ['cafile' => $options['ca'] ?? null]]);
    return json_decode(file_get_contents($start . getenv('QSERVER_HTTP') . "/api/v1/$path", context: $context), true);
}

function cancelRunningJobs(): void
{
    api('queues/default/actions', 'POST', ['do' => 'delete', 'state' => 'live']);
    await(fn (): bool => messages('reserved') === []);
}

function releaseRunningJobs(): void
{
    api('queues/default/actions', 'POST', ['do' => 'release']);
    await(fn (): bool => messages('reserved') === []);
}

/** Waits until the helper process has written to the worker, and leaves that unread. */
function awaitHelperReport(Qserver\Laravel\QserverJob $job): void
{
    $read = fn (object $from, string $name): mixed => (new ReflectionProperty($from, $name))->getValue($from);
    [$channels, $none] = [[$read($read($read($job, 'consumer'), 'keeper'), 'channel')], null];
    stream_select($channels, $none, $none, 30);
}

/** Takes a job's unique lock, and reports whether it was free. */
function lock(object $job): bool
{
    return (new Illuminate\Bus\UniqueLock(app('cache')->store()))->acquire($job);
}

/** Returns a field of the default queue's messages in one state. */
function messages(string $state, string $field = 'error'): array
{
    $messages = api("queues/default/messages?state=$state")['messages'];
    return array_map(fn (array $message) => $message[$field] ?? '', $messages);
}

/** Removes the default queue's ready messages, and returns "group:limit" for each, sorted. */
function takeGroups(): array
{
    $socket = stream_socket_client('tcp://' . parse_url(getenv('QSERVER_URL'), PHP_URL_HOST) . ':'
        . parse_url(getenv('QSERVER_URL'), PHP_URL_PORT));
    for ($groups = []; api('queues/default')['ready'] > 0; sort($groups)) {
        fwrite($socket, "mg default v\r\nmg default/info v\r\nmd default\r\n");
        $info = json_decode(array_map(fn () => fgets($socket), range(0, 4))[3], true);
        $groups[] = ($info['group'] ?? '') . ':' . ($info['group_limit'] ?? '');
    }
    return $groups;
}

/** Returns the hours until each delayed message is due, in ascending order. */
function delays(): array
{
    $hours = array_map(fn (string $due) => (int) round((strtotime($due) - time()) / 3600), messages('delayed', 'due'));
    sort($hours);
    return $hours;
}

function createTables(): void
{
    DB::unprepared('
        create table failed_jobs (id integer primary key, uuid unique, connection, queue, payload, exception, failed_at);
        create table job_batches (id primary key, name, total_jobs, pending_jobs, failed_jobs, failed_job_ids, options,
            cancelled_at, created_at, finished_at)
    ');
}

/** Opens a transaction on a connection that the database server then drops. */
function beginLostTransaction(): void
{
    config(['database.connections.lost' => ['driver' => 'sqlite', 'database' => ':memory:']]);
    DB::connection('lost')->setPdo(new class ('sqlite::memory:') extends PDO {
        public function rollBack(): bool
        {
            throw new PDOException('MySQL server has gone away');
        }
    })->beginTransaction();
}

function refuseWrites(bool $refuse): void
{
    app('redis')->config('SET', 'min-replicas-to-write', $refuse ? '1' : '0');
}

/** Makes the default queue's delayed jobs ready. A redrive in place would also end their wait for a store. */
function releaseRetries(): void
{
    if (messages('delayed') === []) {
        return;
    }
    foreach ([['default', 'ready', 'aside'], ['default', 'delayed', 'aside'], ['aside', 'ready', 'default']] as [$from, $state, $to]) {
        api("queues/$from/actions", 'POST', ['do' => $state === 'delayed' ? 'redrive' : 'move', 'state' => $state, 'to' => $to]);
        await(fn (): bool => api("queues/$from/messages?state=$state")['messages'] === []);
    }
}

/** Returns the errors of the default queue's waiting jobs, of which one may become ready meanwhile. */
function errors(): array
{
    $list = fn (string $state): array => api("queues/default/messages?state=$state")['messages'];
    return array_values(array_column([...$list('delayed'), ...$list('ready')], 'error', 'id'));
}
