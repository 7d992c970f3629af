<?php

// Prints only failures.

use Qserver\{Client, Exception, Url};
use Qserver\Internal\{Admin, HttpAddress};

require __DIR__ . '/vendor/autoload.php';

[, $plain, $plainHttp, $secure, $secureHttp, $ca, $closed, $proxy, $slave] = $argv;
$same = function (mixed $got, mixed $want): void {
    if ($got !== $want) {
        printf("line %d: got %.300s, want %.300s\n", debug_backtrace()[0]['line'], serialize($got), serialize($want));
    }
};
$refused = function (string $class, string $pattern, Closure $call): void {
    try {
        [$error, $got] = [null, serialize($call())];
    } catch (Throwable $error) {
        $got = $error::class . ": {$error->getMessage()}";
    }
    if (!$error instanceof $class || !preg_match("~$pattern~", $got)) {
        printf("line %d: got %.300s\n", debug_backtrace()[0]['line'], $got);
    }
};

// These addresses are only parsed.
$addresses = fn (?string $list, string $url = 'q1', bool $tls = false): string => implode(' ', array_map(
    fn (HttpAddress $address): string => ($address->tls ? 'tls:' : '') . $address->host . $address->path,
    HttpAddress::list($list, Url::parse($url), $tls),
));
$same($addresses(null, 'q1,[::1]:11211'), 'q1:1978 [::1]:1978');
$same($addresses('q1:80, http://q2,https://q3/', tls: true), 'tls:q1:80 q2:1978 tls:q3:1978');
$same($addresses('https://ops/a/b/,http://ops/a'), 'tls:ops:443/a/b ops:80/a');
$same($addresses('https://q1/, q2,[::1], '), 'tls:q1:1978 tls:q2:1978 tls:[::1]:1978');
// A listener's address means the server's host, which is not the application's.
$same($addresses(':2978', 'q1:21211,[::1]'), 'q1:2978 [::1]:2978');
$same($addresses('https://0.0.0.0,[::]:2978'), 'tls:q1:1978 q1:2978');
$same($addresses('0.0.0.0:2978', '/run/qserver.sock'), '127.0.0.1:2978');
foreach (['q1:21211', '/run/qserver.sock'] as $url) {
    $refused(InvalidArgumentException::class, 'set QSERVER_ADMIN', fn () => $addresses(null, $url));
}
foreach (['q1', 'q1:70000', 'q1:1/a', 'ftp://q1', 'http://', 'http://ann:secret@q1', "q1:1\r\nX: y"] as $list) {
    $refused(InvalidArgumentException::class, '^(?!.*secret).*expected host:port', fn () => $addresses($list));
}

$bodies = fn (string $url, string $http, ?string $ca = null): array
    => array_column([...(new Admin(Url::parse($url), $http, $ca))->messages('..', 'ready')], 'body');
$url = "$plain?retry=0&timeout=60";
$client = new Client($url);
$same($bodies($url, $plainHttp), []);
$large = random_bytes(100_000);
[$first, $second] = [$client->enqueue('..', "\xff"), $client->enqueue('..', $large)];
$same($bodies($url, "$closed,$plainHttp"), ["\xff", $large]);
// It ignores one connection and refuses the next, which comes if a busy machine makes the other server slow too.
$frozen = function () use (&$processes): string {
    $code = 'echo stream_socket_get_name($listener = stream_socket_server("tcp://127.0.0.1:0"), false), "\n";
        $client = stream_socket_accept($listener); fclose($listener); fgets(STDIN);';
    $processes[] = [proc_open([PHP_BINARY, '-n', '-r', $code], [['pipe', 'r'], ['pipe', 'w']], $pipes), $pipes];
    return trim(fgets($pipes[1]));
};
$same($bodies("{$frozen()},$plain?retry=0&timeout=600", "{$frozen()},$plainHttp"), ["\xff", $large]);
$same($bodies($url, "$slave,$plainHttp"), ["\xff", $large]);
$refused(Exception\ConnectionException::class, 'read-only', fn () => $bodies($url, $slave));
$admin = new Admin($client->url, $plainHttp);
$same($admin->message('..', $second)->body, $large);
$same($admin->act('..', ['do' => 'delete', 'state' => 'ready', 'ids' => [$first]]), 1);
$same($admin->message('..', $first), null);
$refused(Exception\RefusedException::class, 'do', fn () => $admin->act('..', ['do' => 'nothing']));
$refused(Exception\ConnectionException::class, "$closed.*check QSERVER_ADMIN", fn () => $bodies($url, $closed));
$refused(Exception\ConnectionException::class, 'QSERVER_ADMIN', fn () => $bodies($url, $plain));
$refused(Exception\RefusedException::class, $plainHttp, fn () => $bodies($url, "http://$plainHttp/wrong"));

// What a reverse proxy may answer.
$same($bodies($url, "http://$proxy/chunked"), ['a']);
$same($bodies($url, "http://$proxy/unframed"), ['a']);
foreach (['chunked-cut', 'length-cut', 'unframed-cut'] as $path) {
    $refused(Exception\ConnectionException::class, 'connection closed', fn () => $bodies($url, "http://$proxy/$path"));
}
$refused(Exception\ConnectionException::class, 'timed out', fn () => $bodies("$plain?retry=0&timeout=0.2", "http://$proxy/stall"));
$refused(Exception\RefusedException::class, 'HTTP 307', fn () => $bodies($url, "http://$proxy/redirect"));

// QSERVER_ADMIN belongs to the servers of QSERVER_URL. Another server's password and deletions must not go there.
$_SERVER['QSERVER_ADMIN'] = $plainHttp;
$same($bodies($url, ''), [$large]);
$_SERVER['QSERVER_URL'] = "$closed,$plain";
$same($bodies($url, ''), [$large]);
$refused(InvalidArgumentException::class, "unknown for $secure.*option admin", fn () => $bodies("qserver://ann:other@$secure", ''));

$url = fn (string $login): string => "qserver://$login$secure?retry=0&timeout=60&ca=$ca";
$ann = 'ann:p%40ss%3Aword@';
(new Client($url($ann)))->enqueue('..', 'secret');
$same($bodies($url($ann), $secureHttp), ['secret']);
(new Client($url($ann)))->enqueue('only-here', 'secret');
$astray = new Admin(Url::parse($url($ann)), "http://$plainHttp");
$refused(Exception\RefusedException::class, 'another server.*QSERVER_ADMIN', fn () => [...$astray->messages('only-here', 'ready')]);
$refused(Exception\RefusedException::class, 'another server', fn () => $astray->message('..', $second));
$deletion = ['do' => 'delete', 'state' => 'ready', 'ids' => [$second]];
$refused(Exception\RefusedException::class, 'another server', fn () => $astray->act('..', $deletion));
$same($admin->message('{..}', $second)?->body, $large);
// The HTTP port has a CA of its own here, so the request gets as far as the comparison.
$refused(Exception\RefusedException::class, 'another server', fn () => $bodies("qserver://$ann$plain?timeout=60", $secureHttp, $ca));
$refused(Exception\AuthenticationException::class, 'password', fn () => $bodies($url(''), $secureHttp));
// One host's refusal of the login ends a call only if no other host can accept it.
$newLogin = "qserver://ann:new@$plain?retry=0&timeout=60";
$same($bodies($newLogin, "$secureHttp,http://$plainHttp", $ca), [$large]);
$refused(Exception\ConnectionException::class, 'password', fn () => $bodies($newLogin, "$secureHttp,$closed", $ca));
$refused(Exception\PermissionException::class, 'see', fn () => $bodies($url('bob:producer@'), $secureHttp));
$refused(Exception\QserverException::class, 'https://', fn () => $bodies($url($ann), "http://$secureHttp"));
$refused(Exception\ConnectionException::class, 'verify', fn () => $bodies("$plain?retry=0", "https://$secureHttp"));
// TLS in the URL applies to the HTTP port too, so that the password is never sent in the clear by accident.
$refused(Exception\ConnectionException::class, 'SSL', fn () => $bodies($url($ann), $plainHttp));
