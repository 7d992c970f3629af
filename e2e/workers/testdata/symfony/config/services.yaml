services:
  _defaults: {autowire: true, autoconfigure: true}
  App\TaskHandler: ~
  App\ProduceCommand: ~
  App\BatchTaskHandler: ~
  App\Gate: ~
  App\EarlyAck: ['@messenger.receiver_locator']
  App\FailingListener: ~
  App\ChildProcess: ~
  App\NewestReceivers: ['@messenger.receiver_locator']
  app.retry:
    class: Symfony\Component\Messenger\Command\FailedMessagesRetryCommand
    autowire: false
    autoconfigure: false
    arguments: [failed, '@App\NewestReceivers', '@messenger.routable_message_bus', '@event_dispatcher']
    tags: [{name: console.command, command: 'app:retry'}]
