<?php

declare(strict_types=1);

namespace Qserver\Tests;

use ErrorException;
use LogicException;
use PDOException;
use Qserver\Internal\Outage\Blame;
use Qserver\Internal\Outage\GiveBack;
use RuntimeException;
use Throwable;

/** Which errors open the rule for outages. */
final class BlameTest extends TestCase
{
    /**
     * @testWith ["08006", 7, "FATAL:  database \"app\" does not exist", "unreachable"]
     *           ["57P01", 7, "FATAL:  terminating connection due to administrator command", "unreachable"]
     *           ["HY000", 7, "no connection to the server", "unreachable"]
     *           ["HY000", 7, "SSL SYSCALL error: EOF detected", "unreachable"]
     *           ["HY000", 7, "number of parameters must be between 0 and 65535", null]
     *           ["08P01", 7, "no more connections allowed (max_client_conn)", "unreachable"]
     *           ["08P01", 7, "ERROR:  bind message supplies 1 parameters, but prepared statement requires 2", null]
     *           ["25006", 7, "FEHLER:  INSERT kann nicht ausgeführt werden", "refused write"]
     *           ["53100", 7, "ERROR:  could not extend file", "refused write"]
     *           ["57014", 7, "ERROR:  canceling statement due to statement timeout", "timeout"]
     *           ["23505", 7, "Key (name)=(read-only server connection) already exists", null]
     *           ["40P01", 7, "ERROR:  deadlock detected", null]
     *           ["55P03", 7, "ERROR:  canceling statement due to lock timeout", null]
     *           ["HY000", 2002, "Connection refused", "unreachable"]
     *           ["HY000", 2006, "MySQL server has gone away", "unreachable"]
     *           ["HY000", 1045, "Access denied for user", "unreachable"]
     *           ["HY000", 1047, "WSREP has not yet prepared node for application use", "unreachable"]
     *           ["HY000", 1053, "Server shutdown in progress", "unreachable"]
     *           ["HY000", 1135, "Can't create a new thread (errno 11)", "unreachable"]
     *           ["HY000", 1698, "Access denied for user", "unreachable"]
     *           ["HY000", 3032, "The server is currently in offline mode", "unreachable"]
     *           ["HY000", 1105, "target: shop.-.primary: primary is not serving", "unreachable"]
     *           ["HY000", 1105, "unknown error: syntax error at position 55", null]
     *           ["42000", 1142, "INSERT command denied to user", null]
     *           ["HY000", 1290, "The MySQL server is running with the --super-read-only option", "refused write"]
     *           ["HY000", 1290, "The MySQL server is running with the --secure-file-priv option", null]
     *           ["HY000", 3024, "maximum statement execution time exceeded", "timeout"]
     *           ["HY000", 1205, "Lock wait timeout exceeded", null]
     *           ["HY000", 1366, "Incorrect string value for column 'server'", null]
     *           ["HY000", 8, "attempt to write a readonly database", null]
     */
    public function testDatabase(string $state, int $code, string $message, ?string $want): void
    {
        $error = new PDOException("SQLSTATE[$state]: $message");
        $error->errorInfo = [$state, $code, $message];
        self::assertBlames('database', $want, $error);
    }

    /**
     * @testWith ["RedisException", "Connection refused", "unreachable"]
     *           ["RedisException", "read error on connection to cache:6379", "unreachable"]
     *           ["RedisException", "LOADING Redis is loading the dataset in memory", "unreachable"]
     *           ["RedisException", "WRONGPASS invalid username-password pair", "unreachable"]
     *           ["RedisException", "AUTH failed while reconnecting", "unreachable"]
     *           ["RedisException", "OOM command not allowed", "refused write"]
     *           ["RedisException", "NOPERM No permissions to access a key", null]
     *           ["RedisClusterException", "The Redis Cluster is down (CLUSTERDOWN)", "unreachable"]
     *           ["ErrorException", "Redis::get(): Send of 23 bytes failed with errno=32 Broken pipe", "unreachable"]
     *           ["Predis/Connection/ConnectionException", "Error while reading line from the server", "unreachable"]
     *           ["Predis/ClientException", "No sentinel server available for autodiscovery.", "unreachable"]
     *           ["Predis/Response/ServerException", "ERR max number of clients reached", "unreachable"]
     *           ["Predis/Response/ServerException", "BUSYGROUP Consumer Group name already exists", null]
     *           ["Predis/Response/ServerException", "WRONGTYPE Operation against a key", null]
     *           ["Symfony/Component/Lock/Exception/LockStorageException", "ERR script: -READONLY", "refused write"]
     *           ["Symfony/Component/Lock/Exception/LockConflictedException", "", null]
     *           ["Symfony/Component/Cache/InvalidArgumentException", "Redis connection failed: x", "unreachable"]
     *           ["GuzzleHttp/Exception/ConnectException", "Connection refused", null]
     *           ["RuntimeException", "READONLY Redis went away", null]
     */
    public function testRedis(string $path, string $message, ?string $want): void
    {
        $class = strtr($path, '/', '\\');
        if (!class_exists($class)) {
            $namespace = trim(strtr(dirname($path), '/', '\\'), '.');
            eval("namespace $namespace { class " . basename($path) . ' extends \Exception {} }');
        }
        self::assertBlames('redis', $want, new $class($message));
    }

    /**
     * @testWith ["SQLSTATE[08006] [7] connection to server failed", "unreachable"]
     *           ["SQLSTATE[HY000] [2002] Connection refused", "unreachable"]
     *           ["SQLSTATE[HY000]: General error: 7 no connection to the server", "unreachable"]
     *           ["SQLSTATE[25006]: Read only sql transaction: 7 ERROR: cannot execute INSERT", "refused write"]
     *           ["SQLSTATE[23000]: Integrity constraint violation: 1062 Duplicate entry 2002", null]
     */
    public function testQuotedError(string $message, ?string $want): void
    {
        self::assertBlames('database', $want, new RuntimeException("import failed: $message"));
    }

    public function testErrorsBeneathTheStores(): void
    {
        $lost = static fn (Throwable $cause): Throwable => new PDOException('no connection to the server', 0, $cause);
        self::assertNull(Blame::of($lost(new LogicException('declined'))), 'a rollback in a finally block');
        self::assertNotNull(Blame::of($lost(new ErrorException('Packets out of order'))));
        self::assertNotNull(Blame::of($lost(new PDOException('PDO::__construct(): php_network_getaddresses'))));

        $violation = new PDOException('duplicate key');
        $violation->errorInfo = ['23505', 7, 'duplicate key'];
        self::assertNull(Blame::of($lost($violation)));
    }

    /**
     * Before 3.7, Predis lets a framework's error handler throw for a broken socket, and then keeps that socket.
     *
     * @testWith ["fwrite(): Send of 9 bytes failed", "predis/predis/src/Connection/Resource/Stream.php", "unreachable"]
     *           ["Warning: fgets(): SSL failed:\nerror", "Predis/Connection/StreamConnection.php", "unreachable"]
     *           ["Array to string conversion", "Predis/Connection/StreamConnection.php", null]
     *           ["fwrite(): Send of 9 bytes failed", "payments/src/Connection/Stream.php", null]
     *           ["Notice: Redis::get(): Send of 9 bytes failed", "Job.php", "unreachable"]
     */
    public function testWarnings(string $message, string $file, ?string $want): void
    {
        self::assertBlames('redis', $want, new ErrorException($message, filename: "/app/$file"));
    }

    private static function assertBlames(string $store, ?string $reason, Throwable $cause): void
    {
        $blame = Blame::of(new RuntimeException('a read-only report has failed', 0, $cause));
        self::assertSame([$reason ? $store : null, $reason], [$blame?->store, $blame?->reason]);
        self::assertSame($reason === Blame::REFUSED_WRITE, preg_match(GiveBack::READ_ONLY, "{$blame?->summary}") === 1);
    }
}
