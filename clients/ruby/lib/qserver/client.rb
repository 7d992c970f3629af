# frozen_string_literal: true

require "json"
require_relative "batch_commands"
require_relative "pool"
require_relative "privacy"
require_relative "reservation"
require_relative "url"

module Qserver
  # One delivery of a message. The body is tagged as UTF-8 if it is valid UTF-8, and as binary otherwise.
  Job = Struct.new(:body, :queue, :id, :receipt, :attempt, :trace, :previous_error, :flags, :group, :key,
                   keyword_init: true) do
    include Privacy::Record

    # The limit that applies to its group: a number as text, "ordered" or "none".
    attr_accessor :group_limit
    # The Unix time in milliseconds at which the server stored the message.
    attr_accessor :enqueued_ms # :nodoc:
    # Whether a failure makes the job a dead letter. It is never true in a queue without max_deliveries.
    attr_accessor :last_attempt
    # The reference of the unfinished batch of which the job is a member, or nil.
    attr_accessor :batch
    # The final BatchStatus if the job is a batch's callback, and otherwise nil.
    attr_accessor :batch_result
    attr_accessor :reservation # :nodoc:

    def last_attempt? = !!last_attempt

    # The Time at which the server stored the message, by its clock.
    def enqueued_at = enqueued_ms && Time.at(0, enqueued_ms, :millisecond)

    # Reports whether the job was canceled, has lost its lease, or must end for a shutdown.
    # The handler should then return. It sends no request.
    def lost? = !!reservation&.check_lost
  end

  # A message as Client#find_job saw it. Its state is :ready, :delayed, :reserved or :dead.
  StoredJob = Struct.new(:id, :queue, :state, :body, :enqueued_at, :due_at, keyword_init: true) do
    include Privacy::Record
  end

  # Enqueues and reserves messages. It connects lazily, and is safe across threads, fibers and fork. Durations are in
  # seconds.
  class Client
    include BatchCommands

    BATCH_MESSAGES = 1000
    BATCH_BYTES = 1 << 20
    RECEIPT_CODES = %w[HD NF NS EX EN].freeze
    GET_CODES = %w[VA EN].freeze
    CANCELED = "EN Pcanceled"
    WAITING_GETS = 48 # leaves some of the pool's connections for other calls
    LOOKUPS = 8 # that use the HTTP port at once
    private_constant :BATCH_MESSAGES, :BATCH_BYTES, :RECEIPT_CODES, :GET_CODES, :CANCELED, :WAITING_GETS, :LOOKUPS

    attr_reader :url

    # options override those of the URL. worker is [queue, name], which names the connections on the dashboard.
    # process is a token that the clients of one worker process share, so that the server knows which jobs crash
    # together. admin and admin_ca override QSERVER_ADMIN and QSERVER_ADMIN_CA.
    def initialize(url = nil, worker: nil, process: nil, admin: nil, admin_ca: nil, **options)
      @get_flags = process ? "v c f P#{Protocol.option("process", process)}" : "v c f"
      @waiting_gets = Slots.new(WAITING_GETS)
      @lookups = Slots.new(LOOKUPS)
      @admin_addresses = admin
      @admin_ca = admin_ca
      @url = URL.from(url).with(**options)
      @pool = Pool.new(@url, worker && command("ms", worker.first, ["setname"], body: worker.last))
      @pool.leader_finder = Pool::LeaderFinder.new
    end

    # Replaces the client's own search for the leader with a shared one, or with none. It must precede the first call.
    def leader_finder=(finder) # :nodoc:
      @pool.leader_finder = finder
    end

    # Makes calls cheaper for a Worker, which gives each thread its own client. It must precede the first call.
    def drop_connection_limit = @pool.drop_limit # :nodoc:

    # Returns the message ID, or nil if the message was already stored. Options: delay or at, priority, ttl, dedup,
    # trace, group, group_limit, key, unique, batch. A key replaces the waiting message that has it. With unique, the
    # result is instead false, and nothing is stored, while any unfinished message has the key.
    def enqueue(queue, body, **options)
      name = stored_name(queue)
      priority = options[:priority] if options.size == 1
      command = Protocol.plain_enqueue(name, body, priority, Protocol.random_id) if priority
      options[:batch] &&= stored_batch(options[:batch])
      command ||= Protocol.enqueue(queue: name, body: body, **options)
      store_one(queue, command)
    end

    # Pipelines hashes of queue, body and enqueue's options. Returns their IDs, or raises BulkError with each one's
    # result. If any message is invalid, it raises ArgumentError and sends nothing.
    def enqueue_all(messages)
      commands = enqueue_commands(messages.to_a)
      results = []
      refused = {}

      begin
        store(commands, results, refused) while results.size < commands.size
      rescue Error => e
        results.fill(e, results.size...commands.size)
      end

      results.any?(Error) ? raise(BulkError, results) : results
    end

    # Enqueues a message unless an unfinished one has its key, and returns whether it is stored.
    def add(queue, body, key:, **options) = enqueue(queue, body, **options, key: key, unique: true) != false

    # Like enqueue_all, but returns what add would for each message.
    def add_all(messages) = enqueue_all(messages.map { |message| { **message, unique: true } }).map { |id| id != false }

    # Leases a job from the first queue that has one. Returns nil if none arrives within wait.
    # Calls beyond WAITING_GETS poll, because their queues may have jobs while the others wait.
    def reserve(queues, wait: 0, lease: 30)
      left = seconds = Protocol.seconds("wait", wait)
      backoff = Backoff.new

      while left.positive?
        @waiting_gets.request(0) { |granted| return get(queues, left, lease) if granted }
        job = get(queues, 0, lease)
        return job if job

        backoff.pause
        left = seconds - backoff.elapsed
      end

      get(queues, 0, lease)
    end

    # Removes a finished job. Like the other methods that take a job, it returns false if the lease has already ended.
    def ack(job) = by_receipt("md", job)

    # Acks a job and reserves the next without waiting, in one round trip. Returns the results of both.
    # If only the reservation fails, its result is nil, and the next reserve reports the cause.
    # With skipped, the ack is that of ack_skipped.
    def ack_and_reserve(job, queues, lease: 30, skipped: false) = ack_and_wait(job, queues, 0, lease, skipped) { nil }

    # Like ack_and_reserve, but waits for the next job. That does not delay the ack, because the server commits and
    # answers earlier commands before a get waits. In between, it yields. It is for Worker.
    def ack_and_wait(job, queues, wait, lease, skipped) # :nodoc:
      queue, get = get_command(queues, wait, lease)
      ack = ack_command(job, skipped)
      acked = nil
      moving = false

      following = @pool.with do |connection|
        break unless acked.nil?

        # A connection that always held a job could never move to the leader, so this ack may have to go alone.
        moving = @pool.delays_move?(connection, job)
        connection.write(moving ? ack : ack + get)
        response = connection.read
        requeue_unread_job(connection, queue, wait) unless moving || code?(response.first, RECEIPT_CODES)
        acked = check(response, job.queue, RECEIPT_CODES).first == "HD"

        yield unless connection.buffered?
        read_job(connection, queue, wait) unless moving
      end
      @pool.note_settled(job)

      following = get(queues, wait, lease) if moving
      [acked, following]
    rescue Error
      acked.nil? ? raise : [acked, nil]
    end

    # Removes a job that its framework has dropped without running it.
    def ack_skipped(job) = by_receipt("md", job, flags: "Pskipped")

    # Removes a job whose failure the application has dealt with, and records that failure.
    def ack_failed(job, reason) = by_receipt("ms", job, "fail", "ack", body: Protocol.reason(reason))

    # Counts a failed attempt. The retry follows the given backoff, or else the queue's, or else default_backoff
    # (5 whole seconds), doubling. The job goes to the back of its queue, unless position is :keep.
    def fail(job, reason, backoff: nil, position: :back, default_backoff: nil)
      delay = backoff ? Protocol.duration("backoff", backoff) : "defaultbackoff=#{Integer(default_backoff || 5)}"
      release(position, "ms", job, "fail", delay, body: Protocol.reason(reason))
    end

    # Releases the job with a new body and no used attempts, and records the error as a failure unless it is empty. It
    # is for WithheldRetry.
    def retry_in_place(job, body, error:, delay:, priority:) # :nodoc:
      reason = Protocol.reason(error).b
      options = [Protocol.option("error", reason.bytesize), Protocol.option("pri", priority)]
      options << Protocol.duration("delay", delay) if delay
      flags = "C#{job.receipt} L#{options.join(",")}"

      response = request(job.queue, command("ms", job.queue, flags: flags, body: reason + body.b), %w[HD EX NF])
      @pool.note_settled(job)
      response.first == "HD"
    end

    # Makes the job a dead letter.
    def bury(job, reason) = by_receipt("ms", job, "fail", "bury", body: Protocol.reason(reason))

    # Releases the job without counting an attempt. With a delay it goes to the back of its queue; without, it keeps its
    # position.
    def requeue(job, delay: 0)
      option = Protocol.duration("requeue", delay)
      delay.positive? ? release(:back, "md", job, option) : by_receipt("md", job, option)
    end

    # Restarts the lease, rounded up to whole seconds.
    def extend_lease(job, lease) = touch(job, lease) == "HD"

    # Reports whether the server says, or has said, that the job was canceled. A job that is still reserved gets this
    # lease.
    def canceled?(job, lease) = reservation(job)&.canceled? || touch(job, lease) == CANCELED # :nodoc:

    # Returns the numbers of :ready, :reserved, :delayed and :dead messages.
    def counts(queue)
      fields = queue_fields(queue)
      %i[ready reserved delayed dead].to_h { |state| [state, fields[state.name].to_i] }
    end

    # Returns the whole seconds for which the queue's oldest unfinished job has been due. The age of the next job would
    # hide a backlog behind urgent ones. As in Solid Queue, it is 0 if no job is ready or all wait for a group's limit,
    # and it grows during a pause.
    def latency(queue)
      fields = queue_fields(queue)
      return 0 if fields["ready"].to_i.zero?
      return 0 if fields["blocked"] == "1" && !paused?(queue)

      fields["age_ms"].to_i / 1000
    end

    # Returns the StoredJob with this message ID, or nil. It uses the HTTP port. Without a queue, it asks each one
    # within the prefix.
    def find_job(id, queue: nil) = lookup(id) { |job| job.find(queue) }

    # Like find_job, but removes the job if it is ready or delayed, and returns whether it did.
    def cancel_job(id, queue: nil) = lookup(id) { |job| job.cancel(queue) } || false

    # Removes all but dead letters, and returns their number. It is never resent, as that could remove newer messages.
    def purge(queue) = once("purge", queue, command("ma", queue, ["purge"], flags: "v"), %w[VA NF]).last.to_i

    # Removes the waiting message that has this key, and returns whether there was one. Like a purge, it is never
    # resent. With running, it also removes a reserved one, whose handler then sees Job#lost?.
    def cancel(queue, key, running: false)
      options = [Protocol.name_option("key", key), *("running" if running)]
      once("cancellation", queue, command("md", queue, options), %w[HD NF]).first == "HD"
    end

    # Returns the state of the unfinished message that has this key, or nil. It is for RunCoalescing.
    def key_state(queue, key) # :nodoc:
      lookup = command("mg", queue, [Protocol.name_option("key", key), "info"], flags: "v")
      _, info = request(queue, lookup, GET_CODES)
      JSON.parse(info).fetch("state").to_sym if info
    end

    # Closes idle connections. The client remains usable.
    def close = @pool.close

    def inspect = "#<#{self.class} #{url}>"

    private

    def command(verb, queue, options = [], **rest) = Protocol.command(verb, stored_name(queue), options, **rest)

    # Most calls name the same queue as the one before, which need not be validated again.
    def stored_name(queue)
      last_queue, name = @last_name
      return name if name && last_queue == queue

      name = url.stored_name(queue).freeze
      @last_name = [queue.dup, name] unless frozen?
      name
    end

    # A slave's counts may be outdated, so the pool moves on if there is another host.
    def queue_fields(queue)
      query = command("me", queue)
      line, = @pool.with do |connection|
        raise UnavailableError, "it is a slave" if url.hosts.size > 1 && connection.stats["repl_role"] == "slave"

        connection.write(query)
        check(connection.read, queue, %w[ME EN])
      end

      line.split.drop(2).to_h { |field| field.split("=", 2) }
    end

    def paused?(queue)
      stats = @pool.with { |connection| connection.stats("queues", url.stored_name(queue)) }
      stats.any? { |name, value| name.end_with?("_paused") && value == "1" }
    end

    # Yields a JobLookup, unless the job has no ID. Another backend's ID, such as "12ab", must not select job 12.
    def lookup(id)
      return if id.nil? || id == false || id == ""
      unless id.to_s.match?(/\A\d{1,19}\z/)
        raise ArgumentError, "expected a message ID, such as a provider_job_id, not #{id.inspect}"
      end

      require_relative "job_lookup" # net/http is slow to load
      @admin ||= Admin.new(url, @admin_addresses, ca: @admin_ca)
      @lookups.hold(url[:timeout]) { yield JobLookup.new(url, @admin.dup, id.to_s.to_i) }
    end

    # Like request, but does not resend a command that may have taken effect.
    def once(action, queue, command, codes)
      @pool.with do |connection, interrupted|
        break if interrupted

        connection.write(command)
        check(connection.read, queue, codes)
      end || raise(UnavailableError, "queue #{queue}: the #{action} was interrupted, outcome unknown")
    end

    # Returns [queue, command, order] for each message. Those with the same order must not overtake each other.
    # Numbering one random ID is cheaper than drawing one for each message.
    def enqueue_commands(messages)
      names = Hash.new { |known, queue| known[queue] = url.stored_name(queue) }
      random = Protocol.random_id
      Array.new(messages.size) do |index|
        message = messages[index]
        queue = message[:queue]
        name = names[queue]
        plain = Protocol.plain_enqueue(name, message[:body], message[:priority], random, index) if message.size == 3
        next [queue, plain, nil] if plain

        dedup = message[:dedup] || "#{random}#{index}"
        group_or_key = message[:group] || message[:key]
        order = [name, message[:group].nil?, group_or_key.to_s] if group_or_key
        batch = stored_batch(message[:batch]) if message[:batch]
        [queue, Protocol.enqueue(**message, queue: name, dedup: dedup, bulk: order && random, batch: batch), order]
      end
    end

    # Sends the next batch of commands that have no result yet, and appends their results. refused has the error of each
    # order that has found no space. The server remembers that only for one connection, and the next batch may use
    # another. The refusal of a resend leaves open whether an earlier try has stored the message.
    def store(commands, results, refused = {})
      @pool.with do |connection, interrupted|
        skipped = refused.dup
        data = String.new
        batch = commands[results.size, BATCH_MESSAGES].take_while do |_, command, order|
          next false if data.bytesize >= BATCH_BYTES

          data << command unless order && skipped[order]
          true
        end

        connection.write(data)
        batch.each do |queue, _, order|
          next results << skipped[order] if order && skipped[order]

          result = enqueue_result(connection.read_line, queue)
          results << (interrupted ? RefusedResendError.for(result) : result)
          refused[order] = results.last if order && result.is_a?(QueueFullError)
        end
      end
    end

    def store_one(queue, command)
      results = []
      store([[queue, command]], results)
      results.first.is_a?(Error) ? raise(results.first) : results.first
    end

    def enqueue_result(line, queue)
      return line.byteslice(4, 20).to_i.nonzero? if line.start_with?("HD c")
      return false if line.split.first == "EX"

      error = Protocol.error(line, "queue #{queue}")
      error.is_a?(UnavailableError) || error.is_a?(AuthenticationError) ? raise(error) : error
    end

    def get(queues, wait, lease)
      queue, commands = get_command(queues, wait, lease)
      @pool.with do |connection|
        connection.write(commands)
        read_job(connection, queue, wait)
      end
    end

    # Returns the first queue's name, and the commands that reserve a job and describe it. A worker repeats the same
    # ones.
    def get_command(queues, wait, lease)
      last_queues, last_wait, last_lease, result = @last_get
      return result if result && last_queues == queues && last_wait == wait && last_lease == lease

      names = Array(queues).map { |queue| Protocol.queue_name(queue).freeze }
      others = names.drop(1).map { |queue| "or=#{url.stored_name(queue)}" }
      timing = [Protocol.duration("t", wait),
                Protocol.duration("lease", Protocol.seconds("lease", lease, positive: true))]
      get = command("mg", names.first, others + timing, flags: @get_flags)
      info = command("mg", names.first, others + ["info"], flags: "v")

      result = [names.first, get + info]
      @last_get = [names, wait, lease, result]
      result
    end

    def ack_command(job, skipped)
      return job_command("md", job, flags: "Pskipped") if skipped

      Protocol.plain_ack(stored_name(job.queue), job.receipt) || job_command("md", job)
    end

    def read_job(connection, queue, wait)
      line, body = check(connection.read(wait), queue, GET_CODES)
      _, info = check(connection.read, queue, GET_CODES)
      job = build_job(queue, line, body, JSON.parse(info)) if body && info
      connection.receipt = job.receipt if job
      job
    end

    # The get behind a refused ack can succeed. Its job would wait for the lease to expire, and lose an attempt. If that
    # get is waiting, it is cut short, because it would delay the next try of the ack.
    def requeue_unread_job(connection, queue, wait)
      waiting = wait.positive? && !connection.buffered?
      connection.hang_up if waiting
      job = read_job(connection, queue, 0) or return
      return requeue(job) if waiting

      connection.write(job_command("md", job, Protocol.duration("requeue", 0)))
      connection.read
    rescue StandardError
      nil # the caller raises the ack's error, which closes the connection
    end

    def build_job(queue, line, body, info)
      return unless info["receipt"] == number_after(" c", line) # otherwise the lease has already ended

      job = Job.new
      job.body = Protocol.body(body)
      job.queue = info.key?("queue") ? url.unprefixed(info["queue"]) : +queue
      job.id = info["id"]
      job.receipt = info["receipt"]
      job.attempt = info["deliveries"]
      job.flags = number_after(" f", line)

      job.trace = presence(info["trace"])
      job.previous_error = presence(info["error"])
      job.group = presence(info["group"])
      job.key = presence(info["key"])
      job.group_limit = info["group_limit"]
      job.enqueued_ms = info["enqueued_ms"]
      job.last_attempt = info.fetch("max_deliveries", 0).between?(1, job.attempt)
      job.reservation = Reservation.new
      job.batch = unprefixed_batch(info["batch"]) if info["batch"]
      job.batch_result = batch_status(info["batch_result"]) if info["batch_result"]
      job
    end

    def number_after(flag, line) = (start = line.index(flag)) ? line.byteslice(start + flag.bytesize, 20).to_i : 0
    def presence(text) = (text unless text == "")

    def job_command(verb, job, *options, **rest)
      command(verb, job.queue, [Protocol.option("id", job.receipt), *options], **rest)
    end

    def reservation(job) = (job.reservation if job.respond_to?(:reservation))

    # Restarts the lease, and returns the response line.
    def touch(job, lease)
      flags = "T#{Protocol.seconds("lease", lease, positive: true).ceil} Pcanceled"
      line = request(job.queue, job_command("mg", job, flags: flags), RECEIPT_CODES).first
      reservation(job)&.lose if line != "HD"
      reservation(job)&.note_canceled if line == CANCELED
      line
    end

    # Ends the job's delivery, and returns whether its lease was still running.
    def by_receipt(verb, job, *options, **rest)
      response = request(job.queue, job_command(verb, job, *options, **rest), RECEIPT_CODES)
      @pool.note_settled(job)
      response.first == "HD"
    end

    # Like requeue with a delay, but also stores the job's error. It is for ActiveJobWorker.
    def requeue_with_error(job, error, delay)
      by_receipt("ms", job, "fail", Protocol.duration("requeue", delay), "position=back", body: Protocol.reason(error))
    end

    def release(position, verb, job, *options, **rest)
      raise ArgumentError, "position must be :back or :keep" unless %i[back keep].include?(position)

      by_receipt(verb, job, *options, "position=#{position}", **rest)
    end

    def request(queue, command, codes)
      @pool.with do |connection|
        connection.write(command)
        check(connection.read, queue, codes)
      end
    end

    def check(response, queue, codes)
      code?(response.first, codes) ? response : raise(Protocol.error(response.first, "queue #{queue}"))
    end

    # Every code has two letters. A regular expression would create several objects for each response.
    def code?(line, codes) = (line.bytesize == 2 || line.getbyte(2) == " ".ord) && line.start_with?(*codes)
  end
end
