<?php

// Writes the Laravel and Symfony bodies in this directory: scripts/environments/run newest php produce.php
// phpcs:disable PSR1.Classes.ClassDeclaration.MultipleClasses

namespace App;

use Illuminate\Auth;
use Illuminate\Notifications;
use Symfony\Component\Mailer\Messenger\SendEmailMessage;
use Symfony\Component\Messenger\Envelope;
use Symfony\Component\Messenger\Stamp\ErrorDetailsStamp;
use Symfony\Component\Messenger\Transport\Serialization;

require 'Illuminate/autoload.php';
require_once 'Symfony/Component/Messenger/autoload.php';
require_once 'Symfony/Component/Serializer/autoload.php';
require_once 'Symfony/Component/PropertyAccess/autoload.php';
require __DIR__ . '/../../../../clients/php/src/Symfony/Codec.php';

class Job
{
    use \Illuminate\Bus\Queueable;

    public function __construct(public mixed $data)
    {
    }
}

class SyncOrder
{
    public function displayName(): string
    {
        return 'Sync order #123';
    }
}

class Login
{
    public function __construct(public string $user, #[\SensitiveParameter] public string $password)
    {
    }
}

class User extends \Illuminate\Database\Eloquent\Model
{
    protected $guarded = [];
    protected $hidden = ['pin'];
}

// Stands in for TemplatedEmail, because the test environments lack the Twig bridge.
class Templated extends \Symfony\Component\Mime\Email
{
    public function __serialize(): array
    {
        return ['order.html.twig', null, ['order' => 4713, 'resetToken' => 'hunter2'], parent::__serialize(), 'en'];
    }
}

class Queue extends \Illuminate\Queue\NullQueue
{
    public function save(string $name, object $job): void
    {
        file_put_contents(__DIR__ . "/laravel-$name.txt", $this->createPayload($job, 'default'));
    }
}

function save(string $name, Serialization\SerializerInterface $serializer, Envelope $envelope): void
{
    file_put_contents(__DIR__ . "/symfony-$name.txt", (new \Qserver\Symfony\Codec($serializer))->encode($envelope));
}

$html = str_repeat('<p>Thank you for your order.</p>', 100);
$address = "o'neil@example.com";

$queue = new Queue();
$queue->setContainer(new \Illuminate\Container\Container());
$mailable = (new \Illuminate\Mail\Mailable())->html($html)->with(['text' => $html, 'order' => 4711])->to($address);
$queue->save('mail', new \Illuminate\Mail\SendQueuedMailable($mailable));
$recipient = (new Notifications\AnonymousNotifiable())->route('mail', $address);
$reset = new Auth\Notifications\ResetPassword('hunter2');
$queue->save('reset', new Notifications\SendQueuedNotifications(collect([$recipient]), $reset, ['mail']));
$failed = new Auth\Events\Failed('web', null, ['email' => $address, 'password' => 'hunter2']);
$queue->save('failed', new \Illuminate\Events\CallQueuedListener('App\Audit', 'handle', [$failed]));
$queue->save('sensitive', new Login($address, 'hunter2'));
$queue->save('hidden', new Job(new User(['email' => $address, 'pin' => 'hunter2'])));
$queue->save('named', new SyncOrder());
$queue->save('chain', (new Job(1))->chain([new Login($address, 'hunter2')]));
$queue->save('reset-url', new Job([$address, 'https://example.com/reset-password/' . str_pad('hunter2', 64, 'f')]));
$queue->save('named-closure', \Illuminate\Queue\CallQueuedClosure::create(fn () => $address)->name('Greet'));

$php = new Serialization\PhpSerializer();
$email = (new \Symfony\Component\Mime\Email())->html($html)->from('shop@example.com')->subject('Order 4711')->to($address);
$email->getHeaders()->addTextHeader('X-Api-Key', 'hunter2');
save('mail', $php, new Envelope(new SendEmailMessage($email)));
$email->html('Attached')->attach("\xff 41 \x00", 'invoice.pdf')->attach('order,4712', 'orders.csv');
save('attachment', $php, new Envelope(new SendEmailMessage($email)));
$templated = serialize(new Envelope(new SendEmailMessage((new Templated())->to($address))));
$templated = str_replace('13:"App\Templated"', '39:"Symfony\Bridge\Twig\Mime\TemplatedEmail"', $templated);
file_put_contents(__DIR__ . '/symfony-templated.txt', addslashes($templated));
$login = new Envelope(new Login($address, 'hunter2'));
$signing = new Serialization\SigningSerializer($php, 'key', [Login::class]);
save('signed', $signing, $login);
save('signed-retry', $signing, $login->with(new ErrorDetailsStamp('RuntimeException', 0, 'GET /?token=hunter2 failed')));
save('signed-binary', $signing, new Envelope(new Login($address, "hunter2\xff")));
save('signed-json', new Serialization\SigningSerializer(Serialization\Serializer::create(), 'key', [Login::class]), $login);
