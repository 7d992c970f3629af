<?php

// Encodes each line of JSON on standard input for search_property_test.go.
// phpcs:disable PSR1.Classes.ClassDeclaration.MultipleClasses

namespace App;

use Qserver\Symfony\Codec;
use Symfony\Component\Messenger\Envelope;
use Symfony\Component\Messenger\Transport\Serialization;

require 'Illuminate/autoload.php';
require_once 'Symfony/Component/Messenger/autoload.php';
require_once 'Symfony/Component/Serializer/autoload.php';
require_once 'Symfony/Component/PropertyAccess/autoload.php';
require __DIR__ . '/../../../../clients/php/src/Symfony/Codec.php';

class Message
{
    public function __construct(private mixed $data)
    {
    }

    public function getData(): mixed
    {
        return $this->data;
    }
}

class Job extends Message
{
    use \Illuminate\Bus\Queueable;
}

class Queue extends \Illuminate\Queue\NullQueue
{
    public function encode(Job $job): string
    {
        return $this->createPayload($job, 'default');
    }
}

$queue = new Queue();
$queue->setContainer(new \Illuminate\Container\Container());
$php = new Serialization\PhpSerializer();
$json = Serialization\Serializer::create();
$signed = new Serialization\SigningSerializer($php, 'key', [Message::class]);

while ($line = fgets(STDIN)) {
    $value = json_decode($line, true);
    $envelope = new Envelope(new Message($value));
    $bodies = [
        'serialize' => serialize($value),
        'serialize object' => serialize(new Message($value)),
        'json' => json_encode($value),
        'json pretty' => json_encode($value, JSON_PRETTY_PRINT | JSON_HEX_APOS | JSON_HEX_QUOT),
        'serialize in json' => json_encode([serialize($value)]),
        'json in serialize' => serialize(json_encode($value)),
        'laravel' => $queue->encode(new Job($value)),
        'laravel chain' => $queue->encode((new Job(null))->chain([new Job($value)])),
        'serialize in laravel' => $queue->encode(new Job(serialize($value))),
        'symfony' => (new Codec($php))->encode($envelope),
        'symfony base64' => (new Codec($php))->encode(new Envelope(new Message([$value, "\xff"]))),
        'symfony json' => (new Codec($json))->encode($envelope),
        'symfony signed' => (new Codec($signed))->encode($envelope),
        'unread gzip' => gzencode(serialize($value)),
    ];
    echo json_encode(array_map('base64_encode', $bodies)), "\n";
}
