services:
  _defaults: {autowire: true, autoconfigure: true}
  App\BatchHandler: ~
  App\RunCommand: ~
  App\Observer: ~
  App\Script:
    arguments:
      $transports: '@messenger.receiver_locator'
      $stop: '@console.command.messenger_stop_workers'
      $database: '@database_connection'
  # These three services stand in for DoctrineBundle's, which Debian does not package.
  doctrine.dbal.default_connection:
    class: Doctrine\DBAL\Connection
    factory: [Doctrine\DBAL\DriverManager, getConnection]
    arguments:
      - driver: pdo_pgsql
        host: '%env(default::TEST_POSTGRES)%'
        dbname: app
        user: app
        password: old
        wrapperClass: App\TenantConnection
  database_connection: '@doctrine.dbal.default_connection'
  doctrine_transport_factory:
    class: Symfony\Component\Messenger\Bridge\Doctrine\Transport\DoctrineTransportFactory
    arguments: [!service {class: App\Connections, arguments: ['@database_connection']}]
    tags: [messenger.transport_factory]
  restart_pool:
    class: Symfony\Component\Cache\Adapter\AdapterInterface
    decorates: cache.messenger.restart_workers_signal
    factory: [App\RestartPool, create]
    arguments: ['@.inner']
