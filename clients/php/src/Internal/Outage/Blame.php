<?php

declare(strict_types=1);

namespace Qserver\Internal\Outage;

use ErrorException;
use PDOException;
use Throwable;

/**
 * A store's own failure, as a job's error reports it: the store is unreachable, refuses to write, or is too slow. No
 * other error opens the rule for outages.
 *
 * @internal
 */
final class Blame
{
    public const UNREACHABLE = 'unreachable';
    public const REFUSED_WRITE = 'refused write';
    public const TIMEOUT = 'timeout';

    /** These match "SQLSTATE CODE MESSAGE". SQL Server has 3906, 4060 and 40613; MySQL and its kin have the others. */
    private const DATABASE = [
        self::UNREACHABLE => '/^(08(?!P01.*bind\ message)|28|3D000|53300|57P|25P03|IMC)
            | ^HY000\ [07]\ .*(connection|server|SSL)  # libpq has no SQLSTATE for a lost connection
            | ^\w+\ (104[04579]|1053|1129|113[05]|1203|1226|1698|1862|3032|3118|4060|4151|40613  # no login
                |1927|200[2356]|2013|2055|4031|900[12]                                           # no connection
                |1105\ .*(not\ serving|no\ healthy|Unavailable))\b                               # Vitess
            /x',
        self::REFUSED_WRITE => '/^(25006|53100) | ^\w+\ (1021|1036|1114|1290\ .*read.only|1836|1874|3906)\b/x',
        self::TIMEOUT => '/^(57014|HYT0) | ^\w+\ (1969|3024)\b/x',
    ];
    /** These match "CLASS MESSAGE\nFILE". A reply of Redis starts with its code, which a script's error quotes. */
    private const REDIS = [
        self::REFUSED_WRITE => '/^(Redis|Relay|Predis|\S+LockStorage).*[ -](READONLY|OOM|MISCONF|NOREPLICAS)\b/',
        self::UNREACHABLE => '/^(Redis|Relay|Predis|\S+LockStorage).*[ -]
                (BUSY|LOADING|MASTERDOWN|CLUSTERDOWN|NOAUTH|WRONGPASS|ERR\ (AUTH|invalid\ password|max\ number))\b
            | ^(Redis(Cluster)?|Relay.)Exception\ (?!(?!SSL|AUTH|SELECT)[A-Z]+\ )  # not a reply, but a failure
            | ^Predis.(Connection|Timeout|Replication|ClientException\ No\ )
            | ^ErrorException\ .*Redis\w*::\w+\(\):\ (Send\ of|SSL|php_network)
            | ^ErrorException\ .*\(\):\ (?s:.*)[Pp]redis.(src.)?Connection  # a warning of its socket
            | ^Symfony.Component.Cache\S+\ (Re\w+\ (cluster\ )?connection\ failed|Failed\ to\ retrieve\ master)
            /x',
    ];
    /** The calls in which Laravel waits for a store. A transaction's is not one, because it runs the job's own code. */
    private const CALLS = [
        Store::DATABASE => '/^(PDO(Statement)?::|Illuminate.Database.(Connection::run$|Connectors))/',
        Store::REDIS => '/^(Redis(Cluster)?::|Predis.Connection|Illuminate.Redis.(Connectors|\S+::command$))/',
    ];

    /** The error, for the job's note. */
    public readonly string $summary;

    private function __construct(public readonly string $store, public readonly string $reason, Throwable $cause)
    {
        $summary = get_debug_type($cause) . ": {$cause->getMessage()}";
        $isUnclear = $reason === self::REFUSED_WRITE && !preg_match(GiveBack::READ_ONLY, substr($summary, 0, 150));
        $this->summary = $isUnclear ? "read-only: $summary" : $summary;
    }

    /**
     * Returns the failure that an error or one of its causes reports, if the job had not failed before it. If a finally
     * block or a destructor throws, as when it releases a lock, PHP appends the job's own error to the causes.
     */
    public static function of(?Throwable $error): ?self
    {
        $blame = null;
        for ($cause = $error; $cause !== null; $cause = $cause->getPrevious()) {
            $isDetail = $cause instanceof PDOException ? !$cause->errorInfo
                : $cause instanceof ErrorException || str_starts_with($cause->getTrace()[0]['class'] ?? '', 'Predis\\');
            $blame = self::ofCause($cause) ?? ($isDetail ? $blame : null);
        }
        return $blame;
    }

    /** Reports whether the job's connection may stay broken, or attached to a former primary, after the outage. */
    public function breaksConnection(): bool
    {
        return $this->reason !== self::TIMEOUT;
    }

    private static function ofCause(object $cause): ?self
    {
        if (is_a($cause, 'Illuminate\Queue\TimeoutExceededException')) { // created on top of the interrupted call
            foreach ($cause->getTrace() as $frame) {
                if ($store = self::firstMatch(self::CALLS, ($frame['class'] ?? '') . "::$frame[function]")) {
                    return new self($store, self::TIMEOUT, $cause);
                }
            }
        }

        if ($cause instanceof PDOException) {
            $info = $cause->errorInfo ?? [];
        } elseif (is_a($cause, 'Doctrine\DBAL\Driver\Exception') || is_a($cause, 'mysqli_sql_exception')) {
            $info = [$cause->getSQLState(), $cause->getCode()];
        } elseif (preg_match('/SQLSTATE\[(\w+)\](?:: [^:]+: | \[)(\d+)\]? (.*)/', $cause->getMessage(), $quoted)) {
            $info = array_slice($quoted, 1); // as in a job's own exception, or in Messenger's copy of a PDOException
        } else {
            $reason = self::firstMatch(self::REDIS, $cause::class . " {$cause->getMessage()}\n{$cause->getFile()}");
            return $reason === null ? null : new self(Store::REDIS, $reason, $cause);
        }

        $fields = array_replace(['HY000', 0, $cause->getMessage()], array_filter($info));
        $reason = self::firstMatch(self::DATABASE, implode(' ', $fields));
        return $reason === null ? null : new self(Store::DATABASE, $reason, $cause);
    }

    /** @param array<string, string> $patterns */
    private static function firstMatch(array $patterns, string $text): ?string
    {
        return key(array_filter($patterns, static fn (string $pattern): bool => preg_match($pattern, $text) === 1));
    }
}
