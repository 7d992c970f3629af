# frozen_string_literal: true

require "time"
require_relative "admin"

module Qserver
  # Finds or cancels one message by its ID, which is unique across queues. Only the HTTP port can do that.
  class JobLookup
    def initialize(url, admin, id)
      @url = url
      @admin = admin
      @id = id
      # On an unrelated server, the same ID belongs to another job.
      admin.verify { |error| raise error if error.is_a?(UnavailableError) }
    end

    def find(queue)
      name, message = locate(queue)
      return unless message

      body = message["body_base64"].unpack1("m")
      body = @admin.download(path(name, "messages/#{@id}/body")) if body.bytesize < message["size"]
      return unless body

      enqueued, due = message.values_at("enqueued", "due").map { |time| time && Time.iso8601(time) }
      StoredJob.new(id: @id, queue: @url.unprefixed(name), state: message["state"].to_sym, body: Protocol.body(body),
                    enqueued_at: enqueued, due_at: due)
    end

    # The server deletes the message only if it is still in the given state, so one that has just come due takes a
    # second attempt.
    def cancel(queue)
      name, message = locate(queue)

      backoff = Backoff.new
      while message && %w[ready delayed].include?(message["state"])
        return true if delete(name, message["state"], backoff)

        pause(backoff)
        message = read(name)
      end
      false
    end

    private

    # Returns the queue's name on the server and the message, or nil. A queue that the user cannot see might have the
    # message.
    def locate(queue)
      refusal = nil
      names = queue ? [@url.stored_name(queue).sub(/\A\{(.+)\}\z/, '\1')] : occupied_queues
      names.each do |name|
        message = read(name)
        return [name, message] if message
      rescue PermissionError => e
        refusal = e
      end
      raise refusal if refusal

      check_hidden_queues unless queue
    end

    # The listing omits the queues that the user may not count, although the user may have enqueued the job there.
    def check_hidden_queues
      rights = @admin.request("GET", "me").fetch("rights")
      listed = granted(rights, %w[count see maintain manage all])
      hidden = granted(rights, %w[put]).reject { |name| listed.any? { |pattern| covers?(pattern, name) } }
      return if hidden.empty?

      raise PermissionError, "job #{@id} may be in #{hidden.join(", ")}, which this user cannot see: pass queue:, or " \
                             "grant the permission see"
    end

    # Returns the names and patterns within the URL's prefix on which rights such as "put,take=a,b*" grant any verb.
    def granted(rights, verbs)
      patterns = rights.split.flat_map do |grant|
        given, queues = grant.split("=", 2).map { |list| list.split(",") }
        (given & verbs).any? ? queues : []
      end

      ours = "#{@url.prefix}*"
      patterns.any? { |pattern| covers?(pattern, ours) } ? [ours] : patterns.select { |name| covers?(ours, name) }
    end

    def covers?(pattern, name) = pattern.end_with?("*") ? name.start_with?(pattern.chop) : pattern == name

    def occupied_queues
      @admin.list("queues?prefix=#{@url.prefix}", "queues").filter_map do |queue|
        queue["name"] if @url.unprefixed(queue["name"]) && (queue["items"] + queue["dead"]).positive?
      end
    end

    def read(name) = @admin.find(path(name, "messages/#{@id}"))

    def delete(name, state, backoff)
      action = @admin.request("POST", path(name, "actions"), { "do" => "delete", "state" => state, "ids" => [@id] }) do
        return false if backoff.elapsed < @url[:timeout] # for example, too many actions are running
      end
      until action["ended"]
        action = @admin.find("actions/#{action["id"]}") or interrupted("the server has forgotten it")
        pause(backoff) unless action["ended"]
      end
      action["error"] ? interrupted(action["error"]) : action["done"].positive?
    end

    def pause(backoff)
      backoff.elapsed < @url[:timeout] ? backoff.pause : interrupted("it took over #{@url[:timeout]} s")
    end

    def interrupted(reason)
      raise(UnavailableError, "job #{@id}: the cancellation was interrupted, outcome unknown (#{reason})")
    end

    def path(name, rest) = "queues/#{name.b.gsub(/\W/) { |byte| format("%%%02X", byte.ord) }}/#{rest}"
  end
end
