# ruby refused.rb: see refusals_shown_test.go.
require "dalli"

Dalli.logger.level = Logger::FATAL
$stdin.each_line do |line|
  port, call, key, size, username, password = line.split
  client = Dalli::Client.new("127.0.0.1:#{port}", username: username, password: password, socket_timeout: 60)
  result = call == "get" ? client.get(key) : client.set(key, "x" * size.to_i, 0, raw: true, compress: false)
  puts result ? "ok" : "nothing"
rescue Dalli::DalliError => e
  puts "#{e.class}: #{e.message}"
end
