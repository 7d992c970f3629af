# frozen_string_literal: true

require_relative "pool"

module Qserver
  # Tells the server which store a worker is waiting for. The hint ends with its connection, or after 90 seconds.
  class WaitingHint
    def initialize(url, name, queues)
      @url = url.with(retry: 0, timeout: [url[:timeout], 2].min)
      @name = name
      @queues = queues
      @pool = Pool.new(@url)
    end

    # Sends the hint for each queue. Repeat it often, because a new leader knows no hints.
    def announce(word)
      commands = @queues.known_lists(@url).flatten.map do |queue|
        Protocol.command("ms", @url.stored_name(queue), ["setname"], flags: "Pwaiting=#{word}", body: @name)
      end
      @pool.with do |connection|
        connection.write(commands.join)
        commands.each { connection.read }
      end
    rescue StandardError
      nil # the worker does not depend on it
    end

    def withdraw = @pool.close
  end
  private_constant :WaitingHint
end
