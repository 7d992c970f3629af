<?php

declare(strict_types=1);

namespace Qserver\Tests;

use Qserver\Exception\{NotSentException, OutcomeUnknownException, RefusedException};
use Qserver\Internal\{Address, Cluster, Command, Lookup, PersistentSlot, Reply, Reservations, Session};
use Qserver\Url;
use ReflectionProperty;

final class LeaderTest extends TestCase
{
    private Simulation $world;
    private Session $session;

    protected function setUp(): void
    {
        $this->world = Simulation::$current = new Simulation();
        (new ReflectionProperty(Cluster::class, 'shared'))->setValue(null, []);
        (new ReflectionProperty(Address::class, 'remembered'))->setValue(null, []);
        (new ReflectionProperty(Lookup::class, 'restsUntil'))->setValue(null, []);
        (new ReflectionProperty(Lookup::class, 'pending'))->setValue(null, []);
        stream_wrapper_register('fake', FakeStream::class);
    }

    protected function tearDown(): void
    {
        unset($this->session, $_SERVER['LARAVEL_OCTANE']);
        stream_wrapper_unregister('fake');
        Simulation::$current = null;
        parent::tearDown();
    }

    public function testNewConnectionDoesNotSearchAndDeadHostDelaysOneCall(): void
    {
        [, $dead] = $this->cluster('follower', 'follower', 'leader');
        $dead->delays = ['*' => INF];
        self::same($this->call(), [0.0, 'hello stats ms', '', '']);
        self::same($this->call(after: 0.5), [0.0, 'ms', '', '']);
        self::same($this->call(after: 0.5), [0.2, 'ms', 'hello', '']);
        self::same($this->call(after: 1), [0.0, '', '', 'hello stats ms']);
        self::same($this->call(), [0.0, '', '', 'ms']);

        $this->connect();
        self::same($this->call(), [0.0, '', '', 'hello stats ms']);
    }

    public function testHostThatIsSlowToAnswerComesLast(): void
    {
        [$slow, $other] = $this->cluster('leader', 'follower');
        $slow->delays = ['stats' => 3];
        $other->replies['hello'] = 'SERVER_ERROR shutting down';
        self::same($this->call(), [3.2, 'hello stats hello stats ms', 'hello']);
    }

    /** @return iterable<array{string, string, int}> */
    public static function wrongServers(): iterable
    {
        foreach ([0, 1] as $position) {
            yield ["END\r\nVERSION 1.8.0", 'the server runs qserver 1.8', $position];
            yield ['ERROR', 'the server is not qserver', $position];
        }
    }

    /** @dataProvider wrongServers */
    public function testWrongServerInAListIsAFailedHost(string $refusal, string $reason, int $position): void
    {
        $nodes = $this->cluster('follower', 'follower');
        [$wrong, $good] = [$nodes[$position], $nodes[1 - $position]];
        $wrong->replies['hello'] = $refusal;
        $enqueue = fn (): string => $this->call()[2 - $position];
        self::same($enqueue(), 'hello stats ms');

        $this->session->close();
        $hello = $good->replies['hello'];
        $good->replies['hello'] = 'SERVER_ERROR shutting down';
        try {
            $enqueue();
            self::fail('no host is available');
        } catch (NotSentException $error) {
            self::assertStringContainsString($reason, $error->getMessage());
        }

        $good->replies['hello'] = $hello;
        self::assertStringEndsWith('hello stats ms', $enqueue());

        $this->session->close();
        $good->replies['hello'] = $refusal;
        $this->expectException(RefusedException::class);
        $this->expectExceptionMessageMatches("/:\\d+: $reason/");
        $enqueue();
    }

    public function testPausesDoubleUntilTheLeaderChanges(): void
    {
        [$first, $second] = $this->cluster('follower', 'follower');
        $this->call();
        $this->call(after: 1);
        foreach ([1, 2, 4, 8, 16, 32, 60, 60] as $pause) {
            self::assertSame([0.0, 'ms', ''], $this->call(after: $pause - 0.25), "within a pause of $pause s");
            self::assertSame([0.0, 'ms', 'hello stats'], $this->call(after: 0.25), "after a pause of $pause s");
        }

        $first->report('follower', 'new');
        $second->report('leader', 'new');
        $this->session->close();
        $this->call();
        self::same($this->call(after: 1), [0.0, '', 'hello stats ms']);
    }

    public function testSearchWaitsForAnElectionAndForJobs(): void
    {
        [$follower] = $this->cluster('follower', 'leader');
        $follower->report('follower');
        self::same($this->call(new Command('mg', 'q', ['lease=0'])), [0.0, 'hello stats mg', '']);
        self::same($this->call(after: 1), [0.0, 'ms', '']);

        $ack = new Command('md', 'q', ['id=7']);
        self::same($this->session->tryOnce([$ack]), []);
        self::same($this->call($ack), [0.0, 'md', '']);
        self::same($this->call($ack), [0.0, 'md', '']);
        self::same($this->call(), [0.0, 'hello stats', 'hello stats ms']);
    }

    public function testFollowerServesIfTheLeaderFails(): void
    {
        [, $leader] = $this->cluster('follower', 'leader');
        $leader->replies['ms'] = 'SERVER_ERROR shutting down';
        $this->call();
        self::same($this->call(after: 1), [0.0, 'hello stats ms', 'hello stats ms']);
        self::same($this->call(), [0.0, 'ms', '']);
    }

    /**
     * @testWith ["END"]
     *           ["SERVER_ERROR unsupported"]
     */
    public function testServerWithoutClusterEndsAllQuestions(string $stats): void
    {
        [$server] = $this->cluster(null, 'leader');
        $server->replies['stats'] = $stats;
        $server->delays = ['ms' => 5];
        self::same($this->call(), [5.0, 'hello stats ms', '']);
    }

    /** @requires extension sockets */
    public function testDualStackName(): void
    {
        [$follower] = $this->cluster('follower', 'leader');
        $follower->delays = ['ms' => 5];
        $this->world->nodes['[::1]:1'] = $follower;
        $this->world->dns = ['one' => ['127.0.0.1', '::1'], 'two' => ['127.0.0.1', '::1', '127.0.0.2']];
        $this->connect('one:1');
        self::same($this->call(), [5.0, 'hello ms', '', '']);
        $this->connect('two:1');
        $follower->delays = [];
        $this->call();
        self::same($this->call(after: 1), [0.0, '', 'hello stats ms', '']);
    }

    public function testNameWithoutExtSockets(): void
    {
        [$follower, $leader] = $this->cluster('follower', 'leader');
        $this->world->disabledFunctions = ['socket_addrinfo_lookup'];
        $this->world->dns = ['all' => ['127.0.0.1', '127.0.0.2']];
        $this->connect('all:1');
        $this->call();
        self::same($this->call(after: 1), [0.0, '', 'hello stats ms']);

        $leader->delays = ['*' => INF];
        $follower->report('leader', 'new');
        self::same($this->call(), [1.0, 'hello stats hello stats ms', 'ms']);
    }

    public function testSearchWaitsForOneLookupAndTheNextGoesOn(): void
    {
        $this->cluster('follower', 'leader');
        $this->world->dns = ['c' => ['127.0.0.2']];
        $this->connect('127.0.0.1:1,gone:1,lost:1,c:1');
        self::same($this->call(), [0.0, 'hello stats ms', '']);
        self::same($this->call(after: 1), [0.2, 'ms', '']);
        self::same($this->call(after: 1), [0.2, 'ms', '']);
        self::same($this->call(after: 2), [0.0, '', 'hello stats ms']);
    }

    public function testLateReplyAsksTheLastKnownAddress(): void
    {
        [$leader] = $this->cluster('leader', 'follower', 'follower');
        $leader->delays = ['ms' => 1.6];
        $this->connect('127.0.0.1:1,b:1');
        self::same($this->call(), [1.6, 'hello stats ms', '', '']);
        self::same($this->call(), [1.6, 'ms', '', '']);

        fwrite($this->world->lateLookups['b'], "127.0.0.2 STREAM\n");
        self::same($this->call(), [1.6, 'ms', 'hello stats', '']);
        self::assertCount(2, $this->world->children);

        fwrite($this->world->lateLookups['b'], "127.0.0.2 STREAM\n");
        $this->world->dns = ['b' => ['127.0.0.3']];
        self::same($this->call(), [1.6, 'ms', '', 'hello stats']);
    }

    public function testSearchAsksOnlyCurrentAddresses(): void
    {
        $this->cluster('follower', 'leader', 'leader');
        $this->world->dns = ['b' => ['127.0.0.2']];
        Address::resolve(1, 'b:1');
        $this->world->dns = ['b' => ['127.0.0.3']];
        $this->connect('127.0.0.1:1,b:1');
        $this->call();
        self::same($this->call(after: 1), [0.0, '', '', 'hello stats ms']);
    }

    public function testSearchGetsPastAFormerLeaderWhoseNameHangs(): void
    {
        $this->cluster('follower', 'follower', 'leader');
        $this->connect($hosts = '127.0.0.1:1,b:1,127.0.0.3:1');
        $this->call();

        $this->world->dns = ['b' => ['127.0.0.2']];
        Cluster::of(Url::parse($hosts))->leader = Address::resolve(1, 'b:1')[0]; // as another client has found
        $this->world->dns = [];
        self::same($this->call(after: 1), [0.2, 'ms', 'hello stats', '']);

        fwrite($this->world->lateLookups['b'], "127.0.0.2 STREAM\n");
        self::same($this->call(after: 1), [0.0, '', '', 'hello stats ms']);
    }

    /**
     * @testWith ["/usr/bin/timeout", "/usr/bin/timeout"]
     *           ["/bin/busybox", "/usr/bin/getent"]
     *           [false, "/usr/bin/getent"]
     */
    public function testGetentHasATimeLimit(string|false $timeoutProgram, string $started): void
    {
        $this->world->realPaths = ['/usr/bin/timeout' => $timeoutProgram];
        Lookup::within(0, 'b');
        self::same($this->world->children[0][0], $started);
    }

    public function testNewConnectionFallsBackOnRememberedAddresses(): void
    {
        $this->world->dns = ['a' => ['127.0.0.1']];
        Address::resolve(0, 'a:1');
        $this->world->dns = [];
        self::same(Address::resolve(0, 'a:1')[0]->target, '127.0.0.1:1');
    }

    public function testWithoutGetentASlowLookupIsRare(): void
    {
        $this->cluster('follower');
        $this->world->disabledFunctions = ['proc_open'];
        $this->connect('127.0.0.1:1,gone:1');
        $this->call();
        $waits = array_map(fn (int $pause): float => $this->call(after: $pause)[0], [1, 490, 10]);
        self::same($waits, [5.0, 0.0, 5.0]);
    }

    public function testWebRequestStartsNoProcess(): void
    {
        $_SERVER['LARAVEL_OCTANE'] = '1';
        $this->world->dns = ['a' => ['127.0.0.1'], 'b' => ['127.0.0.2']];
        self::assertNull(PersistentSlot::claim(Url::parse('a:1,b:1'))->find());
        self::same(Lookup::within(1, 'b'), ['127.0.0.2']);
        self::same($this->world->children, []);
    }

    public function testLookupWorksWithManyOpenFiles(): void
    {
        $program = '
            for ($i = 0; $i < 1100; $i++) $files[] = @fopen("/dev/null", "r");
            $files = array_slice($files, 0, end($files) ? null : 100); // the limit is lower
            echo implode(" ", Qserver\Internal\Lookup::within(600, "localhost"));';
        self::assertStringContainsString('127.0.0.1', $this->php($program, 'localhost:1')->finish());
    }

    public function testSilentLeaderIsLeftDespiteASecondDeadHost(): void
    {
        [$old, $dead, $new] = $this->cluster('leader', 'follower', 'follower');
        $this->call();
        $old->delays = $dead->delays = ['*' => INF];
        $new->report('leader', 'new');
        self::same($this->call(), [2.2, 'ms', 'hello hello', 'hello stats hello stats ms']);
    }

    public function testSlowLeaderIsKeptUntilTheTimeout(): void
    {
        [$leader, , $undecided] = $this->cluster('leader', 'follower', 'follower');
        $undecided->report('follower');
        $this->call();
        $leader->delays = ['ms' => 2.5];
        self::same($this->call(), [2.5, 'ms', 'hello stats', 'hello stats']);
        self::same($this->call(wait: 2), [2.5, 'ms', '', '']);

        $leader->delays = ['md' => INF];
        $undecided->delays = ['*' => INF];
        $start = $this->world->now;
        self::thrown(OutcomeUnknownException::class, fn () => $this->session->call(new Command('md', 'q'), false));
        self::same(round($this->world->now - $start, 1), 10.0);
    }

    public function testReplyThatArrivesDuringTheQuestionCounts(): void
    {
        [$old, $new] = $this->cluster('leader', 'follower');
        $old->delays = ['ms' => 1.2];
        $new->delays = ['stats' => 0.4];
        $new->report('leader', 'new');
        self::same($this->call(), [1.4, 'hello stats ms', 'hello stats']);
    }

    public function testWebRequestLeavesOnlyASilentServerThatDoesNotLead(): void
    {
        $_SERVER['LARAVEL_OCTANE'] = '1';
        [$own, $other] = $this->cluster('follower', 'leader');
        self::same($this->call(), [0.0, 'hello ms', '']);

        $own->delays = ['ms' => 1.5];
        self::assertSame([1.5, 'ms hello', 'hello stats'], $this->call(), 'it forwards to a slow leader');

        $own->delays = ['*' => 1.5];
        $other->report('follower', 'old');
        self::assertSame([1.5, 'ms', 'hello stats'], $this->call(), 'it is a slow leader');

        $other->report('leader', 'new');
        self::assertSame([1.2, 'ms hello', 'hello stats hello ms'], $this->call(), 'it was replaced');

        $own->delays = [];
        $own->report(null);
        $other->delays = ['ms' => 5];
        self::assertSame([5.0, 'hello stats', 'ms'], $this->call(), 'there is no cluster');
    }

    public function testReservations(): void
    {
        $steps = [
            ['mg', 'lease=0', 'EN', 0],
            ['mg', 'lease=0', 'VA 1 c7', 1],
            ['mg', 'id=7', 'HD', 1],
            ['md', 'id=7', 'CLIENT_ERROR unknown queue option', 1],
            ['md', 'id=8', 'NF', 1],
            ['md', 'id=7', 'HD', 0],
            ['mg', 'lease=30', 'VA 1 c9', 1],
            ['mg', 'id=9', 'EN', 0],
        ];
        $reservations = new Reservations();
        foreach ($steps as [$verb, $option, $reply, $count]) {
            $reservations->track(new Command($verb, 'q', [$option]), new Reply($reply));
            self::assertSame($count, $reservations->count(), "after $verb $option: $reply");
        }
    }

    /**
     * Real sockets time out in a write, in a line and in a value, and must go on where they stopped.
     *
     * @requires extension openssl
     */
    public function testLateTransfersResume(): void
    {
        $key = openssl_pkey_new(['private_key_type' => OPENSSL_KEYTYPE_EC, 'curve_name' => 'prime256v1']);
        $request = openssl_csr_new(['commonName' => '127.0.0.1'], $key);
        openssl_x509_export(openssl_csr_sign($request, null, $key, 1), $cert);
        openssl_pkey_export($key, $private);
        fwrite($file = tmpfile(), $cert . $private);
        $pem = stream_get_meta_data($file)['uri'];

        // The server takes each step only once the client has asked its second address.
        $serve = '
            $context = stream_context_create(["ssl" => ["local_cert" => $argv[2]]]);
            $own = stream_socket_server("$argv[1]://127.0.0.1:0", context: $context);
            $other = stream_socket_server("tcp://127.0.0.1:0");
            echo stream_socket_get_name($own, false), ",", stream_socket_get_name($other, false), "\n";
            fgets($peer = stream_socket_accept($own));
            fgets($peer);
            fwrite($peer, "END\r\nVERSION 2.0.0\r\n");
            stream_socket_accept($other);
            $hash = md5(stream_get_contents($peer, (int) substr(fgets($peer), 5)));
            foreach (["VA 3", "2\r\n$hash[0]", substr($hash, 1) . "\r\n"] as $part) {
                fwrite($peer, $part);
                stream_socket_accept($other);
            }';
        $call = '
            $address = Qserver\Internal\Address::resolve(0, $client->url->hosts[0])[0];
            $command = new Qserver\Internal\Command("ms", "q", body: random_bytes(12 << 20));
            $connection = Qserver\Internal\Connection::open($client->url, $address, 60);
            $connection->logIn();
            $reply = $connection->call($command);
            echo $reply->value === md5($command->body) ? "intact" : "damaged";';

        $servers = $clients = [];
        foreach (['tcp' => '', 'tls' => '&ca=' . rawurlencode($pem)] as $scheme => $ca) {
            $servers[] = $server = new Program(PHP_BINARY, '-r', $serve, $scheme, $pem);
            $clients[$scheme] = $this->php($call, trim($server->expect("\n")) . "?timeout=60$ca");
        }
        foreach ($clients as $scheme => $client) {
            self::assertSame('intact', $client->finish(), $scheme);
        }
    }

    /** @return list<FakeNode> whose leader is named "old" */
    private function cluster(?string ...$roles): array
    {
        foreach ($roles as $index => $role) {
            $node = $this->world->nodes['127.0.0.' . ($index + 1) . ':1'] = new FakeNode();
            $node->report($role, 'old');
        }
        $this->connect();
        return array_values($this->world->nodes);
    }

    private function connect(?string $hosts = null): void
    {
        $hosts ??= implode(',', array_keys($this->world->nodes));
        $this->session = new Session(Url::parse("$hosts?timeout=10&retry=0"));
    }

    /** @return list<float|string> the seconds that the call took, and then what each node received */
    private function call(Command $command = new Command('ms', 'q'), float $after = 0, float $wait = 0): array
    {
        $start = $this->world->now += $after;
        $replies = [];
        $this->session->pipeline([$command], $replies, $wait);

        $result = [round($this->world->now - $start, 1)];
        foreach ($this->world->nodes as $node) {
            $result[] = implode(' ', array_splice($node->received, 0));
        }
        return $result;
    }
}
