<?php

declare(strict_types=1);

namespace Qserver\Tests;

use Closure;
use LogicException;
use Qserver\Client;
use Qserver\Internal\{Address, Command, Leader, Placement, Reply, RoleProbe, Session};
use Qserver\Url;
use ReflectionMethod;
use ReflectionProperty;

final class LeaderTest extends TestCase
{
    private Simulation $world;
    /** @var list<FakeNode> */
    private array $nodes = [];
    private Url $url;
    private Leader $leader;
    /** That of a connection to the URL's first host. */
    private ?Placement $placement;

    protected function setUp(): void
    {
        $this->world = Simulation::$current = new Simulation();
    }

    protected function tearDown(): void
    {
        Simulation::$current = null;
        unset($this->nodes, $this->leader, $this->placement);
        parent::tearDown();
    }

    public function testSearchNeedsRoundTripsAndADelay(): void
    {
        $this->cluster('follower', 'leader', 'follower');
        self::same($this->startsSearch(roundTrips: 99, seconds: 600), false);
        self::same($this->startsSearch(roundTrips: 1, seconds: 1.75), false);
        self::same($this->startsSearch(roundTrips: 0, seconds: 0.25), true);

        $this->finishSearch();
        self::same($this->leader->address()?->target, $this->nodes[1]->host);
        $probe = ['stats qserver', 'stats'];
        self::same(array_column($this->nodes, 'received'), [$probe, $probe, []]);
        self::same($this->startsSearch(), false);
    }

    public function testBackoff(): void
    {
        $this->cluster('follower', 'joining');
        $this->search();
        foreach ([1, 2, 4, 8, 16, 32, 60, 60] as $pause) {
            self::assertFalse($this->startsSearch(seconds: $pause - 0.25), "within a pause of $pause s");
            self::assertTrue($this->startsSearch(roundTrips: 0, seconds: 0.25), "after a pause of $pause s");
            $this->finishSearch();
        }
        self::assertFalse($this->startsSearch(roundTrips: 99), 'without enough round trips');

        $this->placement->afterFailure();
        self::assertTrue($this->startsSearch(seconds: 2), 'after a failure');
    }

    public function testServerWithoutClusterEndsSearchesUntilAFailure(): void
    {
        $this->cluster(null, 'leader');
        $this->search();
        self::same([$this->startsSearch(), $this->nodes[1]->accepted], [false, 0]);

        $this->placement->afterFailure();
        self::same($this->startsSearch(), true);
    }

    public function testFailureDiscardsTheRunningSearch(): void
    {
        $this->cluster('follower', 'leader');
        $this->startsSearch();
        $this->stepUntil(fn (): bool => in_array('stats', $this->nodes[1]->received, true));

        $this->placement->afterFailure(); // the answer has been sent, but not read
        self::same($this->startsSearch(roundTrips: 99), false);
        self::same($this->leader->address(), null);
        self::assertTrue(self::poll(fn (): bool => $this->nodes[1]->serve() === 0), 'the probe is still open');
    }

    public function testConnectionThatBrokeBeforeItsMoveForgetsTheLeader(): void
    {
        [$follower, $former] = [new Server(), new Server()];
        [$first, $second] = [Url::parse($follower->url)->hosts[0], Url::parse($former->url)->hosts[0]];
        $client = new Client(rawurlencode($first) . ',' . rawurlencode($second) . '?timeout=60&retry=0');
        $client->enqueue('q', '');
        $leader = $this->elect($client, new Address(1, $second, $second));

        unset($follower);
        $client->enqueue('q', '');
        self::assertNull($leader->address());
    }

    public function testMoveGoesToTheLeadersAddressWithoutALookup(): void
    {
        [$follower, $target] = [new Server(), new Server()];
        $client = new Client('gone:1,leader:1,' . substr($follower->url, strlen('qserver://')));
        $client->enqueue('q', '');
        $socket = Url::parse($target->url)->hosts[0]; // stands for an address of the second host
        $leader = $this->elect($client, new Address(1, $socket, $socket));

        $this->world->lookups = [];
        self::same([$client->reserve('q'), $this->world->lookups], [null, []]); // only the follower has a job
        self::assertNotNull($leader->address());
    }

    /** @requires extension sockets */
    public function testDualStackName(): void
    {
        [$node] = $this->nodes = [new FakeNode('follower')];
        $this->world->dns = ['one' => ['127.0.0.1', '::1'], 'two' => ['127.0.0.1', '::1', '127.0.0.2']];
        $this->connect("one:$node->port");
        self::assertNull($this->placement);
        $this->connect("two:$node->port");
        self::assertNotNull($this->placement);

        $ipv6 = @stream_socket_server("tcp://[::1]:$node->port") ?: self::markTestSkipped('this needs IPv6');
        $this->connect("one:$node->port,$node->host");
        $this->search();
        self::same([$node->accepted, @stream_socket_accept($ipv6, 0)], [1, false]);
    }

    public function testNumericAddressesComeBeforeAnyLookup(): void
    {
        [$follower, $other] = $this->nodes = [new FakeNode('follower'), new FakeNode('leader')];
        $this->connect("$follower->host,gone:1,$other->host");
        $this->search();
        self::same([$this->leader->address()?->target, $this->world->lookups], [$other->host, []]);
    }

    public function testUnresolvableNameStallsOnceInTenMinutes(): void
    {
        [$follower] = $this->nodes = [new FakeNode('follower')];
        $this->connect("$follower->host,gone:1");
        foreach ([[2, 1], [590, 1], [10, 2]] as [$seconds, $lookups]) {
            self::assertTrue($this->startsSearch(seconds: $seconds));
            $this->finishSearch();
            self::assertCount($lookups, $this->world->lookups, "after another $seconds s");
        }
    }

    public function testLookupWaitsForARequestThatConcernsNoJob(): void
    {
        $server = new Server();
        $session = new Session($url = Url::parse(str_replace('?', ',gone:1?', $server->url)));
        $session->call($get = new Command('mg', 'q', ['lease=30']));
        $leader = Leader::of($url);
        $this->nodes = [new FakeNode('follower')];
        $this->connect("{$this->nodes[0]->host},gone:1");
        $this->startsSearch();

        // The session takes over this search, since its own server would end one by having no cluster.
        foreach (['running', 'searchAt'] as $name) {
            $property = new ReflectionProperty(Leader::class, $name);
            $property->setValue($leader, $property->getValue($this->leader));
        }
        $ack = new Command('md', 'q', ['id=7']);
        $declines = function () use ($session, $ack, $get): bool {
            $this->nodes[0]->serve();
            return $session->tryOnce([$ack, $get]) === [] || $this->world->lookups !== [];
        };
        self::assertTrue(self::poll($declines), 'a busy worker leaves no room for the lookup');

        $session->call($ack);
        $session->call(new Command('mg', 'q', ['id=7', 'lease=30']));
        self::same($this->world->lookups, []);
        $session->call($get);
        self::same($this->world->lookups, ['gone']);
    }

    public function testNamesWithoutExtSockets(): void
    {
        [$follower, $leader] = $this->nodes = [new FakeNode('follower'), new FakeNode('leader')];
        $this->world->disabledFunctions = ['socket_addrinfo_lookup'];
        $this->world->dns = ['a' => ['127.0.0.1'], 'b' => ['127.0.0.1']];
        $this->connect("a:$follower->port,b:$leader->port");
        $this->search();
        self::same([$this->leader->address()?->target, count($follower->received)], [$leader->host, 2]);
    }

    public function testDisabledFunctionPreventsTheSearch(): void
    {
        $this->world->disabledFunctions = ['stream_set_blocking'];
        $this->cluster('follower', 'leader');
        self::assertNull($this->placement);
    }

    public function testFaultyHostsAreSkippedSilently(): void
    {
        [$silent, $leader] = $this->nodes = [new FakeNode('silent'), new FakeNode('leader')];
        $closed = (new FakeNode(null))->host;
        $this->connect("$silent->host,$closed," . rawurlencode(__DIR__ . '/no-socket') . ",$leader->host");

        $warnings = [];
        $this->startsSearch();
        $this->stepUntil(fn (): bool => !$this->isSearching(), seconds: 1, warnings: $warnings);
        self::same([$this->leader->address()?->target, $warnings], [$leader->host, []]);
    }

    /** @requires extension openssl */
    public function testTlsWithStepsThatAreAJobApart(): void
    {
        $key = openssl_pkey_new(['private_key_type' => OPENSSL_KEYTYPE_EC, 'curve_name' => 'prime256v1']);
        openssl_x509_export(openssl_csr_sign(openssl_csr_new(['commonName' => 'right'], $key), null, $key, 1), $cert);
        openssl_pkey_export($key, $private);
        fwrite($file = tmpfile(), $cert . $private);
        $pem = stream_get_meta_data($file)['uri'];

        [$impostor, $leader] = $this->nodes = [new FakeNode('leader', $pem), new FakeNode('leader', $pem)];
        $this->world->dns = ['wrong' => ['127.0.0.1'], 'right' => ['127.0.0.1']];
        $this->connect("wrong:$impostor->port,right:$leader->port?ca=" . rawurlencode($pem));
        $this->startsSearch();
        $this->stepUntil(fn (): bool => !$this->isSearching(), seconds: 600);
        self::same([$this->leader->address()?->target, $impostor->received], [$leader->host, []]);
    }

    public function testProbeLogsIn(): void
    {
        $url = $this->serve('-auth-file')->url;
        $probe = RoleProbe::ask($url, Address::resolve(0, $url->hosts[0])[0]);
        self::poll(static function () use ($probe): bool {
            $probe->next();
            return !$probe->valid();
        });
        self::same($probe->getReturn(), RoleProbe::NO_CLUSTER);
    }

    public function testLastConnectionEndsTheSearch(): void
    {
        $this->cluster('silent', 'leader');
        $this->startsSearch();
        $this->leader->stopIfUnused();
        self::assertTrue($this->isSearching());

        $this->placement = null;
        $this->leader->stopIfUnused();
        self::assertTrue(self::poll(fn (): bool => $this->nodes[0]->serve() === 0), 'the probe is still open');
    }

    public function testLastConnectionForgetsTheLeader(): void
    {
        $this->cluster('follower', 'leader');
        $this->search();
        $this->leader->stopIfUnused();
        self::assertNotNull($this->leader->address());

        $this->placement = null;
        $this->leader->stopIfUnused();
        self::assertNull($this->leader->address());
        $this->placement = $this->place();
        self::assertTrue($this->startsSearch(seconds: 2));
    }

    public function testOnlyAnOlderAndEmptyConnectionMoves(): void
    {
        $this->cluster('follower', 'leader');
        $this->search();
        $newer = $this->place();
        self::assertFalse($this->placement->shouldMove(), 'before its delay');
        $this->world->now += 1;
        self::same([$this->placement->shouldMove(), $newer->shouldMove()], [true, false]);

        $steps = [
            ['mg', 'lease=0', 'EN', true],
            ['mg', 'lease=0', 'VA 1 c7', false],
            ['mg', 'id=7', 'HD', false],
            ['md', 'id=7', 'CLIENT_ERROR unknown queue option', false],
            ['md', 'id=8', 'NF', false],
            ['md', 'id=7', 'HD', true],
            ['mg', 'lease=30', 'VA 1 c9', false],
            ['mg', 'id=9', 'EN', true],
        ];
        foreach ($steps as [$verb, $option, $reply, $moves]) {
            $this->placement->afterSuccess([new Command($verb, 'q', [$option])], [new Reply($reply)]);
            self::assertSame($moves, $this->placement->shouldMove(), "after $verb $option: $reply");
            self::assertTrue($this->placement->shouldMove(settling: 1), "before an ack, after $verb $option: $reply");
        }
    }

    /** @requires extension pcntl */
    public function testClientsShareALeaderButProcessesDoNot(): void
    {
        $program = $this->php('
            $of = Qserver\Internal\Leader::of(...);
            $leader = $of($client->url);
            echo $of($client->url->withLimits($client->url->timeout, 0)) === $leader ? "shared" : "separate";
            if (pcntl_fork() === 0) {
                exit($of($client->url) === $leader ? ", inherited" : ", afresh");
            }
            pcntl_wait($status);
        ', '127.0.0.1:1,127.0.0.1:2');
        self::same($program->finish(), 'shared, afresh');
    }

    public function testOnlyTheCommandLineLoadsTheSearch(): void
    {
        $this->serve();
        $url = str_replace('?', ',' . rawurlencode(__DIR__ . '/no-socket') . '?', $this->server->url);
        $calls = [
            ['cli', 'enqueue("q", "")', 'Leader Placement RoleProbe'],
            ['cli', 'ping("q")', ''], // the lease keeper's
            ['fpm-fcgi', 'enqueue("q", "")', ''],
        ];
        foreach ($calls as [$sapi, $call, $classes]) {
            $program = $this->php("
                \$client->$call;
                \$isLoaded = fn (\$name) => class_exists('Qserver\Internal\\\\' . \$name, autoload: false);
                echo implode(' ', array_filter(['Leader', 'Placement', 'RoleProbe'], \$isLoaded));
            ", $url, sapi: $sapi);
            self::assertSame($classes, $program->finish(), "$call under $sapi");
        }
    }

    public function testOctaneNeverSearches(): void
    {
        $this->serve();
        $url = str_replace('?', ',' . rawurlencode(__DIR__ . '/no-socket') . '?', $this->server->url);
        foreach (['$_SERVER["LARAVEL_OCTANE"] = "1"', 'putenv("LARAVEL_OCTANE=1")'] as $setting) {
            $program = $this->php($setting . ';
                (new Qserver\Client($client->url))->enqueue("q", "");
                echo class_exists(Qserver\Internal\Leader::class, autoload: false) ? "searches" : "stays";
            ', $url);
            self::assertSame('stays', $program->finish(), $setting);
        }
    }

    /** Makes the address the result of a search, and the client's connection due to move. */
    private function elect(Client $client, Address $address): Leader
    {
        $leader = Leader::of($client->url);
        $this->world->now += 1;
        (new ReflectionMethod(Leader::class, 'finish'))->invoke($leader, $address);
        $this->world->now += 1;
        return $leader;
    }

    private function cluster(?string ...$roles): void
    {
        $this->nodes = array_map(static fn (?string $role): FakeNode => new FakeNode($role), $roles);
        $this->connect(implode(',', array_column($this->nodes, 'host')));
    }

    private function connect(string $url): void
    {
        $this->url = Url::parse($url);
        $this->leader = Leader::of($this->url);
        $this->placement = $this->place();
    }

    /** Registers a connection to the first node, which is not counted as a probe. */
    private function place(): ?Placement
    {
        $node = $this->nodes[0];
        $accepted = $node->accepted;
        $stream = stream_socket_client("tcp://$node->host");
        self::poll(static fn (): bool => $node->serve() > 0 && $node->accepted > $accepted);
        $node->accepted = $accepted;

        return $this->leader->place(Address::resolve(0, $this->url->hosts[0])[0], $stream);
    }

    /** Reports whether a request starts a search, after these round trips and then this time. */
    private function startsSearch(int $roundTrips = 100, float $seconds = 600): bool
    {
        for ($i = 0; $i < $roundTrips; $i++) {
            $this->placement->afterSuccess([], []);
        }
        $this->world->now += $seconds;
        $this->placement->beforeRequest([]);
        return $this->isSearching();
    }

    private function isSearching(): bool
    {
        return (new ReflectionProperty(Leader::class, 'running'))->getValue($this->leader) !== null;
    }

    private function search(): void
    {
        self::assertTrue($this->startsSearch(), 'no search has started');
        $this->finishSearch();
    }

    private function finishSearch(): void
    {
        $this->stepUntil(fn (): bool => !$this->isSearching());
    }

    /**
     * @param float $seconds the simulated time between two steps
     * @param list<string> $warnings receives those that reach the application's error handler
     */
    private function stepUntil(Closure $done, float $seconds = 0, array &$warnings = []): void
    {
        for ($deadline = time() + 60; !$done(); usleep(1000)) {
            if (time() > $deadline) {
                throw new LogicException('the search makes no progress');
            }

            $this->world->now += $seconds;
            set_error_handler(static function (int $level, string $message) use (&$warnings): void {
                $warnings[] = $message;
            });
            $this->placement->beforeRequest([]);
            restore_error_handler();

            array_map(static fn (FakeNode $node): int => $node->serve(), $this->nodes);
        }
    }
}
