# frozen_string_literal: true

# A worker in Ruby: ruby worker.rb QUEUE HANDLER.rb
#
# HANDLER.rb defines work(value), which gets the body decoded as Dalli would, and raises if the job failed. docs/workers.md lists the
# environment variables. Outside the checkout, this script needs the qserver gem.
checkout = File.expand_path("../../clients/ruby/lib", __dir__)
$LOAD_PATH.unshift(checkout) if File.exist?("#{checkout}/qserver.rb")

abort "usage: ruby worker.rb QUEUE HANDLER.rb" unless ARGV.length == 2
NAME, HANDLER = ARGV
autoload :Dalli, "dalli" # handlers may use these without requiring them
autoload :OpenSSL, "openssl"
require "qserver/cli"
require "zlib"
require File.expand_path(HANDLER)

serialized = 1 # Dalli's flags
compressed = 2
Qserver::CLI.start do
  url = Qserver::URL.with_server_variables(ENV.fetch("SERVER", nil))
  Qserver::Worker.new(NAME.split("/or="), url: url, **Qserver::CLI.options_from_variables) do |job|
    value = job.flags.anybits?(compressed) ? Zlib.inflate(job.body) : job.body.b
    work(job.flags.anybits?(serialized) ? Marshal.load(value) : value) # rubocop:disable Security/MarshalLoad -- Dalli's format
  end
end
