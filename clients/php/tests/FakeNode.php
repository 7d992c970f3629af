<?php

declare(strict_types=1);

namespace Qserver\Tests;

/**
 * A node of a cluster, inside the test's own process. The Simulation connects it to the package as a stream wrapper, so
 * its silence costs only simulated time.
 */
final class FakeNode
{
    /** @var list<string> the first word of each request, or "hello" for the check that starts a connection */
    public array $received = [];
    /** @var list<string> each request in full */
    public array $requests = [];
    /** @var array<string, float> the seconds before it answers such a request. The key "*" stands for any other */
    public array $delays = [];
    /** @var array<string, string> */
    public array $replies = ['hello' => "END\r\nVERSION 2.0.0", 'ms' => 'HD c1', 'md' => 'HD', 'mg' => "VA 1 c7\r\nx"];

    public function report(?string $role, ?string $leader = null): void
    {
        $this->replies['stats'] = ($role === null ? '' : "STAT cluster_role $role\r\n")
            . ($leader === null ? '' : "STAT cluster_leader $leader\r\n")
            . 'END';
    }

    /** @return array{string, float} the reply and its delay */
    public function answer(string $request): array
    {
        $this->requests[] = $request;
        $this->received[] = $verb = $request === "stats qserver\r\nversion\r\n" ? 'hello' : strtok($request, " \r");
        return ["{$this->replies[$verb]}\r\n", $this->delays[$verb] ?? $this->delays['*'] ?? 0];
    }
}
