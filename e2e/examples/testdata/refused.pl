# perl refused.pl MODULE: see refusals_shown_test.go.
use strict;
use warnings;

my $module = shift;
eval "require $module" or die $@;

while (<STDIN>) {
    my ($port, $call, $key, $size) = split;
    my $body = 'x' x $size;
    if ($module eq 'Memcached::libmemcached') {
        my $queue = $module->new;
        $queue->memcached_server_add('127.0.0.1', $port);
        my $result = $call eq 'get' ? $queue->memcached_get($key) : $queue->memcached_set($key, $body);
        print $result ? 'ok' : $queue->errstr, "\n";
        next;
    }

    # Cache::Memcached waits out its timeout after a refused get, so it keeps the default.
    my $queue = $module->new({ servers => ["127.0.0.1:$port"], connect_timeout => 60, io_timeout => 60 });
    my $result = $call eq 'get' ? $queue->get($key) : $queue->set($key, $body);
    print $result ? 'ok' : 'nothing', "\n";
    $queue->disconnect_all;
}
