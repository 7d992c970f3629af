services:
  _defaults: {autowire: true, autoconfigure: true}
  App\BatchHandler: ~
  App\RunCommand: ~
  App\Observer: ~
  App\Script:
    arguments:
      $transports: '@messenger.receiver_locator'
      $stop: '@console.command.messenger_stop_workers'
  restart_pool:
    class: Symfony\Component\Cache\Adapter\AdapterInterface
    decorates: cache.messenger.restart_workers_signal
    factory: [App\RestartPool, create]
    arguments: ['@.inner']
