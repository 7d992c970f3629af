services:
  _defaults: {autowire: true, autoconfigure: true}
  App\TaskHandler: ~
  App\ProduceCommand: ~
  App\BatchTaskHandler: ~
  App\Gate: ~
  App\EarlyAck: ['@messenger.receiver_locator']
  App\FailingListener: ~
