# frozen_string_literal: true

$LOAD_PATH.unshift(File.expand_path("../lib", __dir__))
ENV.delete_if { |name, _| name.start_with?("QSERVER_") && name != "QSERVER_BIN" }
ENV["RAILS_ENV"] = "production"

require "fileutils"
require "minitest/autorun"
require "timeout"
require "tmpdir"

SCRATCH = Dir.mktmpdir
Minitest.after_run { FileUtils.rm_rf(SCRATCH) }

# A scratch server on free ports, which runs until the tests have ended.
class TestServer
  PROGRAM = ENV.fetch("QSERVER_BIN", "qserver")
  READY = /admin port open" address=(\S+).*memcached port open" address=(\S+).*msg=ready/m.freeze

  attr_reader :address, :http

  # Starts the server that clients use by default.
  def self.start(*flags)
    new(*flags).tap { |server| ENV.update("QSERVER_URL" => server.url, "QSERVER_ADMIN" => server.http, "TEST_HTTP" => server.http) }
  end

  def initialize(*flags)
    dir = Dir.mktmpdir
    # The shell cleans up when this process exits, even if it is killed.
    @shell = IO.popen(["sh", "-c", '"$@" 2>&1 & exec >&-; read -r _; kill -9 $! 2>&-; wait 2>&-; rm -r "$0"', dir, PROGRAM,
                       "-listen", "127.0.0.1:0", "-admin", "127.0.0.1:0", "-sync", "never", "-data", dir, *flags], "r+", pgroup: true)
    output = +""
    Timeout.timeout(120) { output << @shell.readline until READY.match?(output) }
    @http, @address = READY.match(output).captures
    Thread.new { @shell.read }
  rescue EOFError
    abort "#{PROGRAM} did not start; put qserver on PATH, or set QSERVER_BIN to its path\n#{output}"
  end

  def url = "qserver://#{address}?timeout=50&retry=50"
end
