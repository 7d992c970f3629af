# frozen_string_literal: true

require "json"

module Qserver
  # Tells the server what it needs to keep a job's secrets out of the job log. Workers ignore the added fields.
  #
  # An instance remembers what it has found by reflection, which is slow. Use it for one batch of jobs only, because
  # their classes can be reloaded or changed.
  class ArgumentMasking
    DELIVERY_METHODS = %w[deliver_now deliver_now!].freeze
    KEYWORD_TYPES = %i[key keyreq keyrest].freeze
    private_constant :DELIVERY_METHODS, :KEYWORD_TYPES

    def initialize
      # Fields by job class, and then by the number of arguments.
      @with_keywords = {}
      @without_keywords = {}
      @generator = JSON::State.new # older json gems take longer to create one than to use it
    end

    # Returns a serialized job with those fields. They precede the arguments, because the server reads only the start
    # of a body.
    def annotate(data, job_class)
      data.slice("job_class", "job_id").update(remembered_fields(job_class, data["arguments"]), data)
    end

    # Returns the JSON of what annotate returns.
    def generate(data, job_class) = JSON.generate(annotate(data, job_class), @generator)

    private

    def remembered_fields(job_class, arguments)
      return fields(job_class, arguments) if !arguments.is_a?(Array) || mail?(arguments)

      by_class = keywords?(arguments.last) ? @with_keywords : @without_keywords
      by_count = by_class[job_class] ||= {}
      by_count[arguments.size] ||= fields(job_class, arguments)
    end

    def fields(job_class, arguments)
      return { "qserver_private" => true } if job_class.try(:log_arguments) == false
      return {} unless arguments.is_a?(Array)

      perform = job_class.instance_method(:perform)
      names = mail?(arguments) ? mail_names(perform, arguments) : parameter_names(perform, arguments)
      return {} if names.all?(&:empty?)

      names.pop while names[-1] == names[-2] # the server applies the last name to all further arguments
      { "qserver_parameters" => names }
    end

    # A mailer's delivery_job can be any class, so only its arguments identify it.
    def mail?(arguments) = DELIVERY_METHODS.include?(arguments[2]) && arguments.first(2).all?(String)

    # Names the elements of the keyword args. Before Rails 7, they can instead follow those of perform.
    def mail_names(perform, arguments)
      mailer_name, action_name, _, options = arguments
      mailer = ActiveSupport::Inflector.safe_constantize(mailer_name)
      return [] unless mailer.is_a?(Class) && mailer.method_defined?(action_name)

      action = mailer.instance_method(action_name)
      return parameter_names(action, options["args"]) if options.is_a?(Hash) && options["args"].is_a?(Array)

      own = [perform.parameters.count { |type, _| type == :req }, 3].max
      Array.new(own, "") + parameter_names(action, arguments.drop(own))
    end

    # Returns the name of the parameter that receives each argument, or "" if it has none.
    def parameter_names(method, arguments)
      types = method.parameters.map(&:first)
      count = arguments.size
      count -= 1 if keywords?(arguments.last) && (types & KEYWORD_TYPES).any?
      spare = [count - types.count(:req), 0].max # for the optional parameters, and then the splat

      names = []
      method.parameters.each do |type, name|
        if type == :req
          names << name.to_s
        elsif type == :opt && spare.positive?
          names << name.to_s
          spare -= 1
        elsif type == :rest
          names.concat(splat_names(method, name, arguments).drop(names.size).first(spare))
        end
      end

      Array.new(arguments.size) { |index| names.fetch(index, "") }
    end

    # A wrapper passes its splat on to super, so each argument also gets the name that it has there: "args token".
    def splat_names(method, name, arguments)
      wrapped = method.super_method
      inherited = wrapped ? parameter_names(wrapped, arguments) : []
      Array.new(arguments.size) { |index| "#{name} #{inherited[index]}".delete("*").strip }
    end

    def keywords?(argument) = argument.is_a?(Hash) && argument.key?("_aj_ruby2_keywords")
  end
end
